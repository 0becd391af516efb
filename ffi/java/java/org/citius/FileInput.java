package org.citius;

import java.io.EOFException;
import java.io.IOException;
import java.io.InputStream;
import java.nio.ByteBuffer;
import java.util.Objects;

/** A stream over a {@link FileContent}, with a position. Small reads come out of a buffer in Java. */
public final class FileInput extends InputStream {
    /** A larger read goes past the buffer. */
    private static final int BUFFER_BYTES = 64 << 10;

    private final FileContent file;
    private volatile boolean isClosed;
    private long position;
    /** Null until it is needed. Holds the bytes from bufferStart to bufferEnd. */
    private byte[] buffer;
    private long bufferStart;
    private long bufferEnd;
    private long bytesRead;

    /** Starts at the first byte. Closing the stream closes the file. */
    public FileInput(FileContent file) {
        this.file = file;
    }

    @Override
    public synchronized int read() throws IOException {
        checkOpen();
        if (!fillBuffer()) {
            return -1;
        }
        bytesRead++;
        return buffer[(int) (position++ - bufferStart)] & 0xff;
    }

    @Override
    public synchronized int read(byte[] target, int offset, int length) throws IOException {
        Objects.checkFromIndexSize(offset, length, target.length);
        checkOpen();
        if (length == 0) {
            return 0;
        }
        if (length >= BUFFER_BYTES && !isBuffered()) {
            return advance(file.read(position, target, offset, length));
        }
        if (!fillBuffer()) {
            return -1;
        }
        int count = (int) Math.min(length, bufferEnd - position);
        System.arraycopy(buffer, (int) (position - bufferStart), target, offset, count);
        return advance(count);
    }

    /** Reads into the rest of a buffer. Returns the number of bytes, or -1 at the end of the file. */
    public synchronized int read(ByteBuffer target) throws IOException {
        checkOpen();
        if (!target.hasRemaining()) {
            return 0;
        }
        if (!isBuffered()) {
            return advance(file.read(position, target));
        }
        int count = (int) Math.min(target.remaining(), bufferEnd - position);
        target.put(buffer, (int) (position - bufferStart), count);
        return advance(count);
    }

    /** The offset of the next byte. */
    public synchronized long position() {
        return position;
    }

    /** Moves to an offset. Throws an {@link EOFException} unless it is within the file, or at its end. */
    public synchronized void seek(long offset) throws IOException {
        checkOpen();
        if (offset < 0 || offset > file.size()) {
            throw new EOFException("cannot seek to offset " + offset + ": " + file.path() + " has " + file.size() + " bytes");
        }
        position = offset;
    }

    @Override
    public synchronized long skip(long count) throws IOException {
        checkOpen();
        long skipped = Math.max(0, Math.min(count, file.size() - position));
        position += skipped;
        return skipped;
    }

    @Override
    public synchronized int available() throws IOException {
        checkOpen();
        return (int) Math.min(Integer.MAX_VALUE, file.size() - position);
    }

    /** The number of bytes that reads have returned. */
    public synchronized long bytesRead() {
        return bytesRead;
    }

    /** Gives the buffer up until the next small read. */
    public synchronized void unbuffer() {
        buffer = null;
        bufferStart = bufferEnd = 0;
    }

    /** Throws if the stream was closed. */
    public void checkOpen() throws IOException {
        if (isClosed) {
            throw new IOException(file.path() + ": Stream is closed!");
        }
    }

    /** Does not wait for a read: Flink cancels a task by closing its streams from another thread. */
    @Override
    public void close() {
        isClosed = true;
        file.close();
    }

    private int advance(int count) {
        position += count;
        bytesRead += count;
        return count == 0 ? -1 : count;
    }

    private boolean isBuffered() {
        return position >= bufferStart && position < bufferEnd;
    }

    /** Makes the buffer contain the position. Returns false at the end of the file. */
    private boolean fillBuffer() throws IOException {
        if (isBuffered()) {
            return true;
        }
        // The first read does not ask for the size: until then, the file can still switch to a newer version.
        if (position > 0 && position >= file.size()) {
            return false;
        }
        if (buffer == null) {
            buffer = new byte[BUFFER_BYTES];
        }
        // Valid also if the read fails.
        bufferStart = bufferEnd = position;
        bufferEnd += file.read(position, buffer, 0, buffer.length);
        return isBuffered();
    }
}
