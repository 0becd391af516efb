package org.citius.hadoop;

import java.io.FileNotFoundException;
import java.io.IOException;
import java.net.URI;
import java.util.ArrayList;
import java.util.List;
import java.util.Objects;
import org.apache.flink.core.fs.BlockLocation;
import org.apache.flink.core.fs.FSDataInputStream;
import org.apache.flink.core.fs.FSDataOutputStream;
import org.apache.flink.core.fs.FileStatus;
import org.apache.flink.core.fs.FileSystem;
import org.apache.flink.core.fs.Path;
import org.apache.flink.core.fs.RecoverableWriter;
import org.citius.Client;
import org.citius.Cluster;
import org.citius.Metadata;

/** Citius as a file system of Flink, or a store under its own URIs; see {@link Namespace}. */
final class FlinkFileSystem extends FileSystem {
    private static final int WRITE_AND_EXECUTE = 3;

    private final Client client;
    private final Namespace namespace;
    private final String scheme;
    /** Null if settings or environment name the cluster. */
    private final String authority;
    private final URI uri;
    private final TableGuard tables;
    /** Null for the paths of Citius. */
    private final FlinkOriginal original;

    FlinkFileSystem(Client client, Namespace namespace, URI name, FlinkOriginal original) {
        this.client = client;
        this.namespace = namespace;
        this.scheme = name.getScheme();
        this.authority = name.getAuthority();
        this.uri = pathOf("/").toUri();
        this.tables = new TableGuard(client, uri);
        this.original = original;
    }

    @Override
    public URI getUri() {
        return uri;
    }

    @Override
    public Path getWorkingDirectory() {
        return pathOf("/");
    }

    @Override
    public Path getHomeDirectory() {
        return pathOf("/");
    }

    @Override
    public boolean isDistributedFS() {
        return true;
    }

    @Override
    public FSDataInputStream open(Path path) throws IOException {
        return namespace.lookUp(nameOf(path), route -> new FlinkInputStream(namespace.open(route)),
                () -> original.get().open(path));
    }

    @Override
    public FSDataInputStream open(Path path, int bufferSize) throws IOException {
        return open(path);
    }

    @Override
    public FSDataOutputStream create(Path path, WriteMode mode) throws IOException {
        return namespace.change(nameOf(path), route -> create(route, mode), () -> original.get().create(path, mode));
    }

    /** Creates a file that can be discarded, which only Citius can do. */
    FlinkOutputStream createInCitius(Path path, WriteMode mode) throws IOException {
        return namespace.change(nameOf(path), route -> create(route, mode), () -> {
            throw FlinkOriginal.missing(path.toUri());
        });
    }

    private FlinkOutputStream create(Route route, WriteMode mode) throws IOException {
        tables.checkChange(route.name);
        boolean overwrite = mode == WriteMode.OVERWRITE;
        String type = namespace.isStore() ? Namespace.STORE_WRITE_TYPE : null;
        return new FlinkOutputStream(client.create(route.name, overwrite, true, Client.NO_MODE, type));
    }

    @Override
    public RecoverableWriter createRecoverableWriter() throws IOException {
        if (namespace.isStore() && original.isInstalled()) {
            return new FlinkStoreWriter(this, original.get().createRecoverableWriter());
        }
        return new FlinkRecoverableWriter(this);
    }

    /** Returns whether a new file is mounted, and throws if Citius would refuse to write it. */
    boolean checkWritable(Path file) throws IOException {
        return namespace.change(nameOf(file), route -> {
            if (route.mount.isReadOnly) {
                throw new IOException("cannot write " + file + ": its mount " + route.mount.path + " in Citius is read-only");
            }
            for (String directory = Route.parentOf(route.name);; directory = Route.parentOf(directory)) {
                try {
                    client.access(directory, WRITE_AND_EXECUTE);
                    return true;
                } catch (FileNotFoundException error) {
                    if (directory.equals("/")) {
                        throw error;
                    }
                }
            }
        }, () -> false);
    }

    @Override
    public boolean mkdirs(Path path) throws IOException {
        return namespace.change(nameOf(path), route -> {
            client.mkdir(route.name, true, Client.NO_MODE);
            return true;
        }, () -> original.get().mkdirs(path));
    }

    @Override
    public boolean delete(Path path, boolean recursive) throws IOException {
        return namespace.change(nameOf(path), route -> {
            tables.checkChange(route.name);
            return namespace.delete(route, recursive);
        }, () -> {
            namespace.route(nameOf(path)).checkNoEdges("delete");
            return original.get().delete(path, recursive);
        });
    }

    /** Renames atomically. Returns false if the source is missing or the target exists. */
    @Override
    public boolean rename(Path from, Path to) throws IOException {
        try {
            return renameOrThrow(from, to);
        } catch (IOException error) {
            if (error instanceof FileNotFoundException || HadoopFailures.isAlreadyExists(error)) {
                return false;
            }
            throw error;
        }
    }

    /** Only the original file system returns false. */
    boolean renameOrThrow(Path from, Path to) throws IOException {
        Route target = namespace.route(nameOf(to));
        return namespace.change(nameOf(from), source -> {
            namespace.checkRename(source, target);
            tables.checkChange(source.name);
            tables.checkChange(target.name);
            namespace.rename(source.name, target.name);
            return true;
        }, () -> {
            namespace.checkRename(namespace.route(nameOf(from)), target);
            return original.get().rename(from, to);
        });
    }

    @Override
    public FileStatus getFileStatus(Path path) throws IOException {
        return namespace.lookUp(nameOf(path),
                route -> new Status(namespace.stat(route), pathOf(route.path)),
                () -> original.get().getFileStatus(path));
    }

    @Override
    public FileStatus[] listStatus(Path path) throws IOException {
        return namespace.lookUp(nameOf(path), route -> {
            FileStatus status = getFileStatus(path);
            if (!status.isDir()) {
                return new FileStatus[] {status};
            }
            List<FileStatus> entries = new ArrayList<>();
            for (Metadata.Entry entry : namespace.list(route)) {
                entries.add(new Status(entry, pathOf(Route.childOf(route.path, entry.name))));
            }
            for (String edge : Namespace.edgesIn(route)) {
                if (exists(pathOf(edge))) {
                    entries.add(getFileStatus(pathOf(edge)));
                }
            }
            return entries.toArray(new FileStatus[0]);
        }, () -> original.get().listStatus(path));
    }

    @Override
    public BlockLocation[] getFileBlockLocations(FileStatus status, long start, long length) throws IOException {
        if (start >= status.getLen()) {
            return new BlockLocation[0];
        }
        // The original file system accepts only its own statuses, and the mount may have gone since this one was made.
        return namespace.lookUp(nameOf(status.getPath()),
                route -> namespace.locations(route, status.getLen(), start, length).stream().map(Block::new)
                        .toArray(BlockLocation[]::new),
                () -> original.get().getFileBlockLocations(
                        status instanceof Status ? original.get().getFileStatus(status.getPath()) : status, start, length));
    }

    /** The URI of an absolute path within this file system. */
    Path pathOf(String name) {
        return new Path(scheme, authority, name);
    }

    /** The absolute path within this file system. */
    String nameOf(Path path) {
        URI given = path.toUri();
        if (!namespace.isStore()) {
            Cluster.checkPath(uri, given);
        } else if (given.getScheme() != null && !(given.getScheme().equals(scheme) && Objects.equals(given.getAuthority(), authority))) {
            throw new IllegalArgumentException("Wrong FS: " + path + " is not in " + uri + ": get the file system from the path");
        }
        String name = path.getPath();
        return name.startsWith("/") ? name : "/" + name;
    }

    private static final class Status implements FileStatus {
        private final Metadata.Entry entry;
        private final Path path;

        Status(Metadata.Entry entry, Path path) {
            this.entry = entry;
            this.path = path;
        }

        @Override
        public Path getPath() {
            return path;
        }

        @Override
        public boolean isDir() {
            return entry.isDirectory;
        }

        @Override
        public long getLen() {
            return entry.length;
        }

        @Override
        public long getBlockSize() {
            return entry.blockBytes;
        }

        @Override
        public short getReplication() {
            return 1;
        }

        @Override
        public long getModificationTime() {
            return entry.modifiedMs;
        }

        @Override
        public long getAccessTime() {
            return 0;
        }
    }

    private static final class Block implements BlockLocation {
        private final Metadata.Location location;

        Block(Metadata.Location location) {
            this.location = location;
        }

        @Override
        public String[] getHosts() {
            return new String[] {location.host};
        }

        @Override
        public long getOffset() {
            return location.offset;
        }

        @Override
        public long getLength() {
            return location.length;
        }

        @Override
        public int compareTo(BlockLocation other) {
            return Long.compare(getOffset(), other.getOffset());
        }
    }
}
