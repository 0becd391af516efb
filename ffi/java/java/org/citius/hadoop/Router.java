package org.citius.hadoop;

import java.io.IOException;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.statistics.IOStatistics;
import org.apache.hadoop.fs.statistics.impl.IOStatisticsBinding;
import org.apache.hadoop.security.UserGroupInformation;
import org.citius.FileContent;
import org.citius.ReadableFile;

/**
 * Sends each call of a {@link CitiusFileSystem} to Citius or to the {@link OriginalFileSystem}, which it opens and closes. The
 * original gets the paths that are not mounted, and the reads of a {@link Fallback} while Citius is away.
 */
final class Router {
    private final FileSystem owner;
    private final Namespace namespace;
    private final UserGroupInformation caller;
    /** Null until a path is not mounted or Citius is away, so that other jobs need neither its classes nor its keys. */
    private OriginalFileSystem original;

    Router(FileSystem owner, Namespace namespace, UserGroupInformation caller) {
        this.owner = owner;
        this.namespace = namespace;
        this.caller = caller;
    }

    interface OriginalCall<T> {
        T call(OriginalFileSystem fs, Path qualified) throws IOException;
    }

    interface OriginalUpdate {
        void call(OriginalFileSystem fs, Path qualified) throws IOException;
    }

    interface MountedUpdate {
        void call(Route route) throws IOException;
    }

    synchronized OriginalFileSystem original() throws IOException {
        if (original == null) {
            original = OriginalFileSystem.open(owner.getUri(), owner.getConf(), caller);
        }
        return original;
    }

    synchronized void close() throws IOException {
        if (original != null) {
            original.close();
        }
    }

    /** The absolute path within the file system. */
    String pathOf(Path path) {
        String absolute = owner.makeQualified(path).toUri().getPath();
        // The URI of a bucket alone has an empty path, and Hadoop keeps the last slash of some others.
        return absolute.length() > 1 && absolute.endsWith("/") ? absolute.substring(0, absolute.length() - 1)
                : absolute.isEmpty() ? "/" : absolute;
    }

    Route route(Path path) throws IOException {
        return namespace.route(pathOf(path));
    }

    <T> T read(Path path, Namespace.Mounted<T> mounted, OriginalCall<T> unmounted) throws IOException {
        return namespace.read(pathOf(path), mounted, () -> unmounted.call(original(), owner.makeQualified(path)));
    }

    <T> T lookUp(Path path, Namespace.Mounted<T> mounted, OriginalCall<T> unmounted) throws IOException {
        return namespace.lookUp(pathOf(path), mounted, () -> unmounted.call(original(), owner.makeQualified(path)));
    }

    <T> T change(Path path, Namespace.Mounted<T> mounted, OriginalCall<T> unmounted) throws IOException {
        return namespace.change(pathOf(path), mounted, () -> unmounted.call(original(), owner.makeQualified(path)));
    }

    /** A change without a result. */
    void update(Path path, MountedUpdate mounted, OriginalUpdate unmounted) throws IOException {
        change(path, route -> {
            mounted.call(route);
            return null;
        }, (fs, at) -> {
            unmounted.call(fs, at);
            return null;
        });
    }

    /** Whether Citius answers, and has no mount for the path. */
    boolean isUnmounted(Path path) throws IOException {
        return namespace.unlessAway(() -> route(path).mount == null, () -> false);
    }

    /** Whether the original file system serves a whole tree: nothing in it is mounted, or Citius is away. */
    boolean isLeftToOriginal(Path tree) throws IOException {
        return namespace.unlessAway(() -> {
            Route route = route(tree);
            return route.mount == null && route.edges().isEmpty();
        }, () -> true);
    }

    /** The content of an open file. With a fallback, its reads go on in the store while Citius is away. */
    FileContent contentOf(ReadableFile file, Path path) throws IOException {
        return namespace.fallback == null ? file
                : new FallbackContent(file, namespace.fallback, etag -> original().openVersion(owner.makeQualified(path), etag));
    }

    IOStatistics statistics() {
        Fallback fallback = namespace.fallback;
        return IOStatisticsBinding.dynamicIOStatistics()
                .withLongFunctionCounter("citius_outages", name -> fallback == null ? 0 : fallback.outages())
                .withLongFunctionCounter("citius_fallback_calls", name -> fallback == null ? 0 : fallback.calls())
                .build();
    }
}
