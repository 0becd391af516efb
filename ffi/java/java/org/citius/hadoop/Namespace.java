package org.citius.hadoop;

import java.io.FileNotFoundException;
import java.io.IOException;
import java.net.URI;
import java.util.ArrayList;
import java.util.List;
import org.citius.Client;
import org.citius.Cluster;
import org.citius.Listing;
import org.citius.Metadata;
import org.citius.ReadableFile;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * The paths of one file system, for Hadoop and Flink alike: all of Citius, or a store under its own URIs. It sends each call
 * on a store to the {@link Route} of its path, or to the original file system if the path is not mounted.
 *
 * <p>After a mount is removed, its paths in Citius belong to the mount above, where a write would succeed and be lost. So a call
 * on a store asks the master for the mounts, and again if it changes something or fails. Only a {@link #lookUp} need not.
 */
final class Namespace {
    /** The write type for stores, whose other users must see a file once it is closed. */
    static final String STORE_WRITE_TYPE = "cache-through";

    /** For how long a lookup may use the last list of mounts. */
    private static final long MOUNTS_AGE_NANOS_MAX = 1_000_000_000;
    private static final Logger LOG = LoggerFactory.getLogger(Namespace.class);
    private static final List<Metadata.Mount> ALL_OF_CITIUS = List.of(new Metadata.Mount(0, "/", false, Cluster.SCHEME + "://", ""));

    private final Client client;
    private final String store;
    /** Its clients do not ask the store. Null for the paths of Citius. */
    private final Cluster forLocations;
    /** Null unless the job may read from the store while Citius is away. */
    final Fallback fallback;
    /** Null before the first call. The mounts of the paths of Citius never change. */
    private volatile ListedMounts lastMounts;

    /** The paths of Citius. */
    Namespace(Client client) {
        this.client = client;
        this.store = Route.storeOf(Cluster.SCHEME, null);
        this.forLocations = null;
        this.fallback = null;
    }

    /** The paths of a store. The client asks the store, and those of the cluster do not. */
    Namespace(Client client, URI store, Cluster forLocations, Fallback fallback) {
        this.client = client;
        this.store = Route.storeOf(store.getScheme(), store.getAuthority());
        this.forLocations = forLocations;
        this.fallback = fallback;
    }

    interface Mounted<T> {
        T call(Route route) throws IOException;
    }

    interface Unmounted<T> {
        T call() throws IOException;
    }

    private static final class ListedMounts {
        final StoreMounts mounts;
        final long requestedNanos;

        ListedMounts(StoreMounts mounts, long requestedNanos) {
            this.mounts = mounts;
            this.requestedNanos = requestedNanos;
        }
    }

    /** An answer has not shown that an assumed route still holds. */
    private static final class UnconfirmedRoute extends IOException {
        private static final long serialVersionUID = 1;
    }

    boolean isStore() {
        return forLocations != null;
    }

    Route route(String path) throws IOException {
        ListedMounts listed = lastMounts;
        if (listed == null || isStore()) {
            long now = System.nanoTime();
            lastMounts = listed = new ListedMounts(new StoreMounts(store, isStore() ? client.mounts() : ALL_OF_CITIUS), now);
        }
        return new Route(listed.mounts, path, false);
    }

    /**
     * As {@link #read}, for a call that uses only {@link #stat}, {@link #open}, {@link #list} and {@link #locations}. Their answers
     * name their mount, so the call first tries the route of the last list of mounts.
     */
    <T> T lookUp(String path, Mounted<T> mounted, Unmounted<T> unmounted) throws IOException {
        return unlessAway(() -> {
            ListedMounts last = lastMounts;
            boolean isRecent = isStore() && last != null && System.nanoTime() - last.requestedNanos < MOUNTS_AGE_NANOS_MAX;
            Route assumed = isRecent ? new Route(last.mounts, path, true) : null;
            if (assumed != null && assumed.mount != null && assumed.edges().isEmpty()) {
                try {
                    return mounted.call(assumed);
                } catch (FileNotFoundException error) {
                    if (route(path).hasMountOf(assumed)) {
                        throw error;
                    }
                } catch (UnconfirmedRoute error) {
                    LOG.debug("Asking for the mount of {}", path);
                }
            }
            return send(path, mounted, unmounted);
        }, unmounted::call);
    }

    Metadata.Entry stat(Route route) throws IOException {
        Metadata.Entry entry = client.stat(route.name);
        if (route.isAssumed && entry.mountId != route.mount.id) {
            throw new UnconfirmedRoute();
        }
        return entry;
    }

    ReadableFile open(Route route) throws IOException {
        return open(client, route);
    }

    private static ReadableFile open(Client client, Route route) throws IOException {
        ReadableFile file = client.open(route.name);
        if (route.isAssumed && file.mountId() != route.mount.id) {
            file.close();
            throw new UnconfirmedRoute();
        }
        return file;
    }

    /** Makes a call that changes nothing. While Citius is away, the original file system may get it. */
    <T> T read(String path, Mounted<T> mounted, Unmounted<T> unmounted) throws IOException {
        return unlessAway(() -> send(path, mounted, unmounted), unmounted::call);
    }

    /** Makes the first call, or the second if the masters are away and the job may do without them. */
    <T> T unlessAway(Client.Read<T> inCitius, Client.Read<T> inStore) throws IOException {
        return fallback == null ? inCitius.call() : fallback.call(Client.Answering.MASTERS, inCitius, inStore);
    }

    private <T> T send(String path, Mounted<T> mounted, Unmounted<T> unmounted) throws IOException {
        Route route = route(path);
        if (route.mount == null) {
            return unmounted.call();
        }
        try {
            return mounted.call(route);
        } catch (FileNotFoundException error) {
            checkStillMounted(route);
            throw error;
        }
    }

    /** Makes a call that changes something. It fails without Citius, which alone knows whether the path is mounted. */
    <T> T change(String path, Mounted<T> mounted, Unmounted<T> unmounted) throws IOException {
        return send(path, route -> {
            T result = mounted.call(route);
            checkStillMounted(route);
            return result;
        }, unmounted);
    }

    private void checkStillMounted(Route route) throws IOException {
        if (isStore() && !client.mounts().contains(route.mount)) {
            throw new IOException(store + route.path + ": its mount " + route.mount.path
                    + " was removed during the call, which may not have reached the store: repeat it");
        }
    }

    /** The entries of a directory. Those that are edges are left out, and {@link #edgesIn} has them. */
    List<Metadata.Entry> list(Route directory) throws IOException {
        List<Metadata.Entry> entries = new ArrayList<>();
        try (Listing listing = client.list(directory.name)) {
            for (List<Metadata.Entry> page; !(page = listing.nextPage()).isEmpty();) {
                entries.addAll(page);
            }
        }
        if (directory.isAssumed && (entries.isEmpty() ? !route(directory.path).hasMountOf(directory)
                : entries.stream().anyMatch(entry -> entry.mountId != directory.mount.id))) {
            throw new UnconfirmedRoute();
        }
        for (String edge : edgesIn(directory)) {
            entries.removeIf(entry -> Route.childOf(directory.path, entry.name).equals(edge));
        }
        return entries;
    }

    /** The paths in a directory that have another route than the directory. They need not exist. */
    static List<String> edgesIn(Route directory) {
        List<String> edges = new ArrayList<>(directory.edges());
        edges.removeIf(edge -> !Route.parentOf(edge).equals(directory.path));
        return edges;
    }

    /** Returns false if there is nothing at the path, and for the root. A mount point is only emptied. */
    boolean delete(Route route, boolean recursive) throws IOException {
        if (!route.path.equals("/")) {
            route.checkNoEdges("delete");
        }
        if (!route.isMountPoint()) {
            return client.delete(route.name, recursive);
        }
        List<Metadata.Entry> entries = list(route);
        if (!recursive && !entries.isEmpty()) {
            throw new IOException("the directory " + route.path + " is not empty");
        }
        if (route.path.equals("/")) {
            return false;
        }
        for (Metadata.Entry entry : entries) {
            client.delete(Route.childOf(route.name, entry.name), true);
        }
        return true;
    }

    /** Throws if a rename to exactly this target would cross an edge. Between the paths of Citius, the master checks that. */
    void checkRename(Route source, Route target) throws IOException {
        if (isStore()) {
            source.checkRename(target);
        }
    }

    /** Renames to a path that must be free. In S3 its directory need not exist, as with S3A. */
    void rename(String source, String target) throws IOException {
        try {
            client.rename(source, target, false);
        } catch (FileNotFoundException error) {
            if (!store.startsWith(Route.S3 + ":")) {
                throw error;
            }
            client.stat(source);
            client.mkdir(Route.parentOf(target), true, Client.NO_MODE);
            client.rename(source, target, false);
        }
    }

    /**
     * The locations of a range of a file. Schedulers want them for each file of a listing, and they are only hints. So the store
     * is not asked again as long as the master knows a file of the listed length.
     */
    List<Metadata.Location> locations(Route route, long listedLength, long start, long length) throws IOException {
        if (isStore()) {
            try (ReadableFile file = open(forLocations.sharedClient(), route)) {
                if (file.size() == listedLength) {
                    return file.locations(start, length);
                }
            } catch (IOException error) {
                LOG.debug("Asking the store for {}", route.name, error);
            }
        }
        try (ReadableFile file = open(route)) {
            return file.locations(start, length);
        }
    }
}
