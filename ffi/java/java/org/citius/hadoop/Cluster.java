package org.citius.hadoop;

import java.io.IOException;
import java.net.URI;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.UnaryOperator;

/**
 * Finds the cluster of a URI. The URI comes before the settings, the settings come before the environment, and the
 * environment before the default home, as for the {@code citius} command.
 */
final class Cluster {
    static final String SCHEME = "citius";
    /** The port of {@code citius master} unless it is told another one. */
    static final int DEFAULT_PORT = 7700;

    private static final Map<List<String>, Long> SHARED_CLIENTS = new ConcurrentHashMap<>();

    private final String master;
    private final String home;
    private final String tokenFile;

    /** The settings map a name to its value, or to null. */
    Cluster(URI uri, UnaryOperator<String> settings) throws IOException {
        if (uri.getHost() != null) {
            master = uri.getHost() + ":" + (uri.getPort() == -1 ? DEFAULT_PORT : uri.getPort());
        } else if (uri.getAuthority() != null) {
            throw new IOException(uri + " does not name a master: write citius://HOST:PORT/PATH, or citius:///PATH");
        } else {
            master = setting(settings, "fs.citius.master");
        }
        home = setting(settings, "fs.citius.home");
        tokenFile = setting(settings, "fs.citius.token.file");
    }

    /** Returns a new client, which the caller releases. */
    long connect() throws IOException {
        return Native.connect(master, home, tokenFile);
    }

    /** Returns a client that lives as long as the process, for file systems that are never closed. */
    long sharedClient() throws IOException {
        List<String> key = Arrays.asList(master, home, tokenFile);
        if (!SHARED_CLIENTS.containsKey(key)) {
            long client = connect();
            if (SHARED_CLIENTS.putIfAbsent(key, client) != null) {
                Native.release(client);
            }
        }
        return SHARED_CLIENTS.get(key);
    }

    static String setting(UnaryOperator<String> settings, String name) {
        String value = settings.apply(name);
        return value == null || value.isBlank() ? null : value.trim();
    }
}
