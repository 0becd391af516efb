package org.citius.hadoop;

import java.io.EOFException;
import java.io.IOException;
import java.lang.ref.Cleaner;
import java.util.Objects;
import org.apache.flink.core.fs.FSDataInputStream;

/** Reads a file for Flink. Small reads come out of a buffer in Java. */
final class FlinkInputStream extends FSDataInputStream {
    /** A larger read goes past the buffer. */
    private static final int BUFFER_BYTES = 64 << 10;

    private final long file;
    private final Cleaner.Cleanable release;
    private final String path;
    private final long length;
    /** Holds the bytes from bufferStart to bufferEnd. */
    private final byte[] buffer;
    private long bufferStart;
    private long bufferEnd;
    private long position;
    private volatile boolean isClosed;

    FlinkInputStream(long file, String path) throws IOException {
        this.file = file;
        this.release = Native.releaseWith(this, file);
        this.path = path;
        this.length = Native.length(file);
        this.buffer = new byte[(int) Math.min(BUFFER_BYTES, length)];
    }

    @Override
    public synchronized int read() throws IOException {
        if (available() == 0) {
            return -1;
        }
        fillBuffer();
        return buffer[(int) (position++ - bufferStart)] & 0xff;
    }

    @Override
    public synchronized int read(byte[] target, int offset, int countMax) throws IOException {
        Objects.checkFromIndexSize(offset, countMax, target.length);
        if (countMax == 0) {
            return 0;
        }
        if (available() == 0) {
            return -1;
        }
        int count;
        if (countMax >= BUFFER_BYTES) {
            count = Native.read(file, position, target, offset, countMax);
        } else {
            fillBuffer();
            count = (int) Math.min(countMax, bufferEnd - position);
            System.arraycopy(buffer, (int) (position - bufferStart), target, offset, count);
        }
        position += count;
        return count;
    }

    @Override
    public synchronized void seek(long position) throws IOException {
        if (position < 0 || position > length) {
            throw new EOFException("cannot seek to offset " + position + ": " + path + " has " + length + " bytes");
        }
        this.position = position;
    }

    @Override
    public synchronized long getPos() {
        return position;
    }

    @Override
    public synchronized long skip(long count) {
        long skipped = Math.max(0, Math.min(count, length - position));
        position += skipped;
        return skipped;
    }

    @Override
    public synchronized int available() throws IOException {
        if (isClosed) {
            throw new IOException(path + ": the stream was closed");
        }
        return (int) Math.min(Integer.MAX_VALUE, length - position);
    }

    /** Does not wait for a read: Flink cancels a task by closing its streams from another thread. */
    @Override
    public void close() {
        isClosed = true;
        release.clean();
    }

    /** Makes the buffer contain the position, which is before the end of the file. */
    private void fillBuffer() throws IOException {
        if (position < bufferStart || position >= bufferEnd) {
            // Valid also if the read fails.
            bufferStart = bufferEnd = position;
            bufferEnd += Native.read(file, position, buffer, 0, buffer.length);
        }
    }
}
