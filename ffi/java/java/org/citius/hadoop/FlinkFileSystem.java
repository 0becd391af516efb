package org.citius.hadoop;

import java.io.FileNotFoundException;
import java.io.IOException;
import java.net.URI;
import java.util.ArrayList;
import java.util.List;
import org.apache.flink.core.fs.BlockLocation;
import org.apache.flink.core.fs.FSDataInputStream;
import org.apache.flink.core.fs.FileStatus;
import org.apache.flink.core.fs.FileSystem;
import org.apache.flink.core.fs.Path;
import org.apache.flink.core.fs.RecoverableWriter;

/** Citius as a file system of Flink. */
final class FlinkFileSystem extends FileSystem {
    private final long client;
    /** Null if settings or environment name the cluster. */
    private final String authority;
    private final URI uri;
    private final TableGuard tables;

    FlinkFileSystem(long client, String authority) {
        this.client = client;
        this.authority = authority;
        this.uri = pathOf("/").toUri();
        this.tables = new TableGuard(client, uri);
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
        return new FlinkInputStream(Native.open(client, nameOf(path)), nameOf(path));
    }

    @Override
    public FSDataInputStream open(Path path, int bufferSize) throws IOException {
        return open(path);
    }

    @Override
    public FlinkOutputStream create(Path path, WriteMode mode) throws IOException {
        boolean overwrite = mode == WriteMode.OVERWRITE;
        return new FlinkOutputStream(CitiusOutputStream.create(client, nameToChange(path), overwrite, true, Native.NO_MODE, null));
    }

    @Override
    public RecoverableWriter createRecoverableWriter() {
        return new FlinkRecoverableWriter(this);
    }

    @Override
    public boolean mkdirs(Path path) throws IOException {
        Native.mkdirs(client, nameOf(path), Native.NO_MODE);
        return true;
    }

    @Override
    public boolean delete(Path path, boolean recursive) throws IOException {
        return Native.delete(client, nameToChange(path), recursive);
    }

    /** Renames atomically. Returns false if the source is missing or the target exists. */
    @Override
    public boolean rename(Path from, Path to) throws IOException {
        try {
            renameOrThrow(from, to);
            return true;
        } catch (IOException error) {
            if (error instanceof FileNotFoundException || Failures.isAlreadyExists(error)) {
                return false;
            }
            throw error;
        }
    }

    void renameOrThrow(Path from, Path to) throws IOException {
        Native.rename(client, nameToChange(from), nameToChange(to), false);
    }

    @Override
    public FileStatus getFileStatus(Path path) throws IOException {
        String name = nameOf(path);
        return new Status(new Record(Native.stat(client, name)).nextEntry(), pathOf(name));
    }

    @Override
    public FileStatus[] listStatus(Path path) throws IOException {
        FileStatus status = getFileStatus(path);
        if (!status.isDir()) {
            return new FileStatus[] {status};
        }
        String name = nameOf(path);
        List<FileStatus> entries = new ArrayList<>();
        long listing = Native.list(client, name);
        try {
            for (;;) {
                Record page = new Record(Native.nextPage(listing));
                if (!page.hasNext()) {
                    return entries.toArray(new FileStatus[0]);
                }
                while (page.hasNext()) {
                    Record.Entry entry = page.nextEntry();
                    entries.add(new Status(entry, pathOf(name + "/" + entry.name)));
                }
            }
        } finally {
            Native.release(listing);
        }
    }

    @Override
    public BlockLocation[] getFileBlockLocations(FileStatus status, long start, long length) throws IOException {
        if (start >= status.getLen()) {
            return new BlockLocation[0];
        }
        long file = Native.open(client, nameOf(status.getPath()));
        try {
            List<BlockLocation> blocks = new ArrayList<>();
            Record record = new Record(Native.locations(file, start, length));
            while (record.hasNext()) {
                blocks.add(new Block(record.nextLocation()));
            }
            return blocks.toArray(new BlockLocation[0]);
        } finally {
            Native.release(file);
        }
    }

    /** The URI of a path within Citius. */
    Path pathOf(String name) {
        return new Path(Cluster.SCHEME, authority, name);
    }

    private String nameToChange(Path path) throws IOException {
        String name = nameOf(path);
        tables.checkChange(name);
        return name;
    }

    /** The path within Citius. */
    String nameOf(Path path) {
        Cluster.checkPath(uri, path.toUri());
        String name = path.getPath();
        return name.startsWith("/") ? name : "/" + name;
    }

    private static final class Status implements FileStatus {
        private final Record.Entry entry;
        private final Path path;

        Status(Record.Entry entry, Path path) {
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
        private final Record.Location location;

        Block(Record.Location location) {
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
