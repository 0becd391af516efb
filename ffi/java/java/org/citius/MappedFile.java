package org.citius;

import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.List;
import java.util.Objects;

/**
 * A whole file in the memory of this host's worker, which all processes of the host share. Any number of threads can read it.
 *
 * <p>The bytes never change and stay valid, even if the file is replaced, deleted or evicted, the worker dies or the file system
 * is closed. No use can crash the JVM: after {@link #close} the methods throw an IllegalStateException, and buffers that were
 * handed out keep working. The memory is unmapped when the garbage collector finds that none of them is reachable.
 */
public final class MappedFile implements AutoCloseable {
    private static final int BUFFER_BYTES = 1 << Mapping.BUFFER_BITS;

    private final String path;
    private final long size;
    private final long pointer;
    /** Null after the close. A thread that still sees the array keeps it mapped, so no lock is needed. */
    private ByteBuffer[] buffers;

    MappedFile(Mapping mapping, String path) throws Native.Failure {
        try {
            this.path = path;
            size = mapping.size;
            pointer = Native.pointer(mapping.handle);
            ByteBuffer[] all = new ByteBuffer[(int) (Math.max(size - 1, 0) >> Mapping.BUFFER_BITS) + 1];
            for (int i = 0; i < all.length; i++) {
                long offset = (long) i << Mapping.BUFFER_BITS;
                all[i] = mapping.buffer(offset, (int) Math.min(BUFFER_BYTES, size - offset));
            }
            buffers = all;
        } finally {
            mapping.finish();
        }
    }

    /** The length in bytes. */
    public long size() {
        return size;
    }

    /** Returns the byte at an offset. */
    public byte get(long offset) {
        checkRange(offset, 1);
        return bufferAt(offset).get((int) offset & BUFFER_BYTES - 1);
    }

    /** Copies bytes from an offset on. Throws an IndexOutOfBoundsException unless the file has all of them. */
    public void get(long offset, byte[] target, int targetOffset, int length) {
        Objects.checkFromIndexSize(targetOffset, length, target.length);
        checkRange(offset, length);
        for (int done = 0; done < length;) {
            ByteBuffer source = bufferAt(offset + done).duplicate();
            int start = (int) (offset + done) & BUFFER_BYTES - 1;
            int count = Math.min(length - done, BUFFER_BYTES - start);
            source.position(start).get(target, targetOffset + done, count);
            done += count;
        }
    }

    /**
     * Returns the content as read-only, big-endian buffers, which have positions of their own. Each but the last has 1 GiB. An
     * empty file has one empty buffer.
     */
    public List<ByteBuffer> buffers() {
        List<ByteBuffer> duplicates = new ArrayList<>();
        for (ByteBuffer buffer : checkOpen()) {
            duplicates.add(buffer.duplicate());
        }
        return duplicates;
    }

    /**
     * The {@code const citius_mapping *} of this file, for libcitius. It is valid until the close, as long as this object is
     * reachable, and C must not free it.
     */
    public long pointer() {
        checkOpen();
        return pointer;
    }

    /** Lets go of the buffers. */
    @Override
    public void close() {
        if (buffers != null) {
            buffers = null;
            Mapping.count(size);
        }
    }

    private ByteBuffer bufferAt(long offset) {
        return checkOpen()[(int) (offset >> Mapping.BUFFER_BITS)];
    }

    private ByteBuffer[] checkOpen() {
        ByteBuffer[] open = buffers;
        if (open == null) {
            throw new IllegalStateException("the mapping of " + path + " was closed");
        }
        return open;
    }

    private void checkRange(long offset, int length) {
        if (offset < 0 || offset > size - length) {
            throw new IndexOutOfBoundsException(length + " bytes at offset " + offset + ": " + path + " has " + size + " bytes");
        }
    }
}
