package org.citius;

import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.List;
import java.util.Objects;

/** The metadata that a {@link Client} returns. */
public final class Metadata {
    private final ByteBuffer bytes;

    /** Decodes what a native function has returned. {@code ffi/c/src/java/record.rs} describes the format. */
    Metadata(byte[] bytes) {
        this.bytes = ByteBuffer.wrap(bytes);
    }

    boolean hasNext() {
        return bytes.hasRemaining();
    }

    Entry nextEntry() {
        return new Entry(this);
    }

    Location nextLocation() {
        return new Location(bytes.getLong(), bytes.getLong(), nextName(), nextName());
    }

    List<Mount> allMounts() {
        List<Mount> mounts = new ArrayList<>();
        while (hasNext()) {
            mounts.add(new Mount(bytes.getInt(), nextName(), bytes.get() != 0, nextName(), nextName()));
        }
        return mounts;
    }

    Permissions nextPermissions() {
        return new Permissions(this);
    }

    private String nextName() {
        byte[] name = new byte[bytes.getShort() & 0xffff];
        bytes.get(name);
        return new String(name, StandardCharsets.UTF_8);
    }

    /** A file or directory. */
    public static final class Entry {
        public final boolean isDirectory;
        public final long length;
        public final long modifiedMs;
        public final int blockBytes;
        public final String name;
        public final long accessedMs;
        /** Negative if it was never set. */
        public final int mode;
        /** Empty if it was never set, as is the group. */
        public final String owner;
        public final String group;
        /** The two halves of the version of a file. Both are 0 if there is none. */
        public final long versionHigh;
        public final long versionLow;
        public final boolean hasAcl;
        /** The {@link Mount#id} of its mount. */
        public final int mountId;

        private Entry(Metadata from) {
            isDirectory = from.bytes.get() == 2;
            length = from.bytes.getLong();
            modifiedMs = from.bytes.getLong();
            blockBytes = from.bytes.getInt();
            name = from.nextName();
            accessedMs = from.bytes.getLong();
            mode = from.bytes.getInt();
            owner = from.nextName();
            group = from.nextName();
            versionHigh = from.bytes.getLong();
            versionLow = from.bytes.getLong();
            hasAcl = from.bytes.get() != 0;
            mountId = from.bytes.getInt();
        }
    }

    /** The mode, owner, group and ACLs of a path. Missing ones are empty. */
    public static final class Permissions {
        public final int mode;
        public final String owner;
        public final String group;
        public final String access;
        public final String defaults;

        private Permissions(Metadata from) {
            mode = from.bytes.getInt();
            owner = from.nextName();
            group = from.nextName();
            access = from.nextName();
            defaults = from.nextName();
        }
    }

    /** An under-store in the namespace. */
    public static final class Mount {
        /** No other mount of the cluster ever has it. */
        public final int id;
        public final String path;
        public final boolean isReadOnly;
        /** The URI of the store, without secrets. */
        public final String uri;
        /** The address of the store, if the mount's options give one. */
        public final String server;

        public Mount(int id, String path, boolean isReadOnly, String uri, String server) {
            this.id = id;
            this.path = path;
            this.isReadOnly = isReadOnly;
            this.uri = uri;
            this.server = server;
        }

        /** Whether both show the same store at the same path. */
        @Override
        public boolean equals(Object other) {
            return other instanceof Mount && path.equals(((Mount) other).path) && uri.equals(((Mount) other).uri);
        }

        @Override
        public int hashCode() {
            return Objects.hash(path, uri);
        }
    }

    /** A block of a file, and the worker that owns it. */
    public static final class Location {
        public final long offset;
        public final long length;
        public final String host;
        public final String address;

        Location(long offset, long length, String host, String address) {
            this.offset = offset;
            this.length = length;
            this.host = host;
            this.address = address;
        }
    }
}
