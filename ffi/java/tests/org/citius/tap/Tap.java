package org.citius.tap;

import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.net.URI;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/** Stands between a mount and the S3 server, and records the requests before it passes them on. */
public final class Tap {
    private static final Pattern REQUEST_LINE = Pattern.compile("((GET|HEAD|PUT|POST|DELETE) /\\S*) HTTP/1\\.1\r\n");

    private final List<String> requests = new CopyOnWriteArrayList<>();
    private final ServerSocket listener = new ServerSocket(0, 0, InetAddress.getLoopbackAddress());
    private volatile boolean isCut;

    /** Runs until the process ends. */
    public Tap() throws IOException {
        URI server = URI.create(System.getenv("S3_ENDPOINT"));
        inBackground(() -> {
            for (;;) {
                Socket client = listener.accept();
                Socket store = new Socket(server.getHost(), server.getPort());
                inBackground(() -> pass(client, store));
                inBackground(() -> pass(store, client));
            }
        });
    }

    /** The options of a mount whose requests pass this tap. Without read-ahead, each request has a cause in the test. */
    public List<String> mountOptions(boolean readsAhead) {
        String endpoint = "http://127.0.0.1:" + listener.getLocalPort();
        String options = System.getenv("S3_OPTIONS").replace(System.getenv("S3_ENDPOINT"), endpoint);
        return List.of((options + " --option=prefetch=" + readsAhead).split(" "));
    }

    /** Drops all bytes from now on, as a network that is cut. */
    public void cut() {
        isCut = true;
    }

    /** The requests of a method for objects that an action causes, without listings and the attributes of Citius. */
    public List<String> during(String method, Action action) throws Exception {
        requests.clear();
        action.run();
        List<String> found = new ArrayList<>(requests);
        found.removeIf(line -> !line.startsWith(method + " ") || line.contains("list-type") || line.contains(".citius-attributes"));
        return found;
    }

    private void pass(Socket from, Socket to) throws IOException {
        try (from; to) {
            to.setTcpNoDelay(true);
            byte[] buffer = new byte[1 << 16];
            for (int count; (count = from.getInputStream().read(buffer)) > 0;) {
                Matcher line = REQUEST_LINE.matcher(new String(buffer, 0, count, StandardCharsets.ISO_8859_1));
                if (line.lookingAt()) {
                    requests.add(line.group(1));
                }
                to.getOutputStream().write(buffer, 0, isCut ? 0 : count);
            }
        }
    }

    private static void inBackground(Action action) {
        Thread thread = new Thread(() -> {
            try {
                action.run();
            } catch (Exception error) {
                // One side has closed the connection, and the other side sees that.
            }
        });
        thread.setDaemon(true);
        thread.start();
    }

    public interface Action {
        void run() throws Exception;
    }
}
