package org.citius.hadoop;

import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.List;
import java.util.Objects;

/** Decodes the metadata that native functions return. {@code src/record.rs} describes the format. */
final class Record {
    private final ByteBuffer bytes;

    Record(byte[] bytes) {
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
            mounts.add(new Mount(nextName(), bytes.get() != 0, nextName(), nextName()));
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
    static final class Entry {
        final boolean isDirectory;
        final long length;
        final long modifiedMs;
        final int blockBytes;
        final String name;
        final long accessedMs;
        /** Negative if it was never set. */
        final int mode;
        /** Empty if it was never set, as is the group. */
        final String owner;
        final String group;
        /** The two halves of the version of a file. Both are 0 if there is none. */
        final long versionHigh;
        final long versionLow;
        final boolean hasAcl;

        private Entry(Record record) {
            isDirectory = record.bytes.get() == 2;
            length = record.bytes.getLong();
            modifiedMs = record.bytes.getLong();
            blockBytes = record.bytes.getInt();
            name = record.nextName();
            accessedMs = record.bytes.getLong();
            mode = record.bytes.getInt();
            owner = record.nextName();
            group = record.nextName();
            versionHigh = record.bytes.getLong();
            versionLow = record.bytes.getLong();
            hasAcl = record.bytes.get() != 0;
        }
    }

    /** The mode, owner, group and ACLs of a path. Missing ones are empty. */
    static final class Permissions {
        final int mode;
        final String owner;
        final String group;
        final String access;
        final String defaults;

        private Permissions(Record record) {
            mode = record.bytes.getInt();
            owner = record.nextName();
            group = record.nextName();
            access = record.nextName();
            defaults = record.nextName();
        }
    }

    /** An under-store in the namespace. */
    static final class Mount {
        final String path;
        final boolean isReadOnly;
        /** The URI of the store, without secrets. */
        final String uri;
        /** The address of the store, if the mount's options give one. */
        final String server;

        Mount(String path, boolean isReadOnly, String uri, String server) {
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
    static final class Location {
        final long offset;
        final long length;
        final String host;
        final String address;

        Location(long offset, long length, String host, String address) {
            this.offset = offset;
            this.length = length;
            this.host = host;
            this.address = address;
        }
    }
}
