package org.citius;

import java.io.Closeable;
import java.io.EOFException;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.util.Optional;

/** The bytes of one version of a file, for any number of threads. */
public interface FileContent extends Closeable {
    /** The path that was opened. */
    String path();

    /** The length in bytes. */
    long size() throws IOException;

    /** Reads up to the given number of bytes, at most 1 MiB. Returns their number, which is 0 at the end of the file. */
    int read(long position, byte[] target, int offset, int length) throws IOException;

    /** Reads into the rest of a buffer, and advances it. Returns the number of bytes, which is 0 at the end of the file. */
    int read(long position, ByteBuffer target) throws IOException;

    /** Reads several ranges, from all workers at the same time. Throws an {@link EOFException} if the file ends within one. */
    void readRanges(long[] positions, byte[][] targets, int[] offsets, int[] lengths) throws IOException;

    /**
     * Maps up to the given number of bytes, without copying them. The read-only buffer ends at the latest where a block or the
     * file ends, and is as safe as those of a {@link MappedFile}. Returns nothing if no worker of this host can hold the block.
     */
    Optional<ByteBuffer> view(long position, int length) throws IOException;

    /** Closes the file, without waiting for workers. Its mappings stay valid. */
    @Override
    void close();
}
