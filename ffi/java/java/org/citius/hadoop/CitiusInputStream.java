package org.citius.hadoop;

import java.io.EOFException;
import java.io.IOException;
import java.lang.ref.Cleaner;
import java.lang.ref.Reference;
import java.nio.ByteBuffer;
import java.nio.ReadOnlyBufferException;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.atomic.LongAdder;
import java.util.function.IntFunction;
import org.apache.hadoop.fs.ByteBufferPositionedReadable;
import org.apache.hadoop.fs.ByteBufferReadable;
import org.apache.hadoop.fs.CanUnbuffer;
import org.apache.hadoop.fs.FSExceptionMessages;
import org.apache.hadoop.fs.FSInputStream;
import org.apache.hadoop.fs.FileRange;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.StreamCapabilities;
import org.apache.hadoop.fs.statistics.IOStatistics;
import org.apache.hadoop.fs.statistics.IOStatisticsSource;
import org.apache.hadoop.fs.statistics.StreamStatisticNames;
import org.apache.hadoop.fs.statistics.impl.IOStatisticsBinding;

/**
 * Reads a file. Small reads come out of a buffer in Java; only when it is used up, the native library is called.
 *
 * <p>Positioned reads neither use nor change the position and the buffer, and any number of threads can make them at the
 * same time.
 */
final class CitiusInputStream extends FSInputStream
        implements ByteBufferReadable, ByteBufferPositionedReadable, CanUnbuffer, StreamCapabilities, IOStatisticsSource {
    /** A larger read goes past the buffer. */
    private static final int BUFFER_BYTES = 64 << 10;

    private final long file;
    private final Cleaner.Cleanable release;
    private final String path;
    private final FileSystem.Statistics statistics;
    private volatile boolean isClosed;
    /** Negative until it is needed. */
    private volatile long knownLength = -1;
    private long position;
    /** Null until it is needed. Holds the bytes from bufferStart to bufferEnd. */
    private byte[] buffer;
    private long bufferStart;
    private long bufferEnd;
    /** Counted apart from the other bytes, under the lock, so that reading one byte needs no atomic addition. */
    private long bytesFromBuffer;
    private final LongAdder bytesPastBuffer = new LongAdder();
    private long seeks;

    CitiusInputStream(long file, String path, FileSystem.Statistics statistics) {
        this.file = file;
        this.release = Native.releaseWith(this, file);
        this.path = path;
        this.statistics = statistics;
    }

    @Override
    public synchronized int read() throws IOException {
        checkOpen();
        if (!fillBuffer()) {
            return -1;
        }
        countFromBuffer(1);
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
            int count = read(position, target, offset, length);
            position += Math.max(count, 0);
            return count;
        }
        if (!fillBuffer()) {
            return -1;
        }
        int count = (int) Math.min(length, bufferEnd - position);
        System.arraycopy(buffer, (int) (position - bufferStart), target, offset, count);
        position += count;
        countFromBuffer(count);
        return count;
    }

    @Override
    public synchronized int read(ByteBuffer target) throws IOException {
        checkOpen();
        if (!target.hasRemaining()) {
            return 0;
        }
        if (isBuffered()) {
            int count = (int) Math.min(target.remaining(), bufferEnd - position);
            target.put(buffer, (int) (position - bufferStart), count);
            position += count;
            countFromBuffer(count);
            return count;
        }
        int count = read(position, target);
        position += Math.max(count, 0);
        return count;
    }

    @Override
    public int read(long position, byte[] target, int offset, int length) throws IOException {
        checkOpen();
        validatePositionedReadArgs(position, target, offset, length);
        Objects.checkFromIndexSize(offset, length, target.length);
        if (length == 0) {
            return 0;
        }
        int count = Native.read(file, position, target, offset, length);
        Reference.reachabilityFence(this);
        count(count);
        return count == 0 ? -1 : count;
    }

    @Override
    public int read(long position, ByteBuffer target) throws IOException {
        checkOpen();
        checkPosition(position);
        if (!target.hasRemaining()) {
            return 0;
        }
        // Native code would write to a direct buffer regardless, even to a read-only mapping.
        if (target.isReadOnly()) {
            throw new ReadOnlyBufferException();
        }
        int count;
        if (target.isDirect()) {
            count = Native.readDirect(file, position, target, target.position(), target.remaining());
        } else {
            int start = target.arrayOffset() + target.position();
            count = Native.read(file, position, target.array(), start, target.remaining());
        }
        Reference.reachabilityFence(this);
        target.position(target.position() + count);
        count(count);
        return count == 0 ? -1 : count;
    }

    @Override
    public void readFully(long position, ByteBuffer target) throws IOException {
        while (target.hasRemaining()) {
            int count = read(position, target);
            if (count < 0) {
                throw new EOFException(path + " ends at offset " + length() + ", before the buffer is full");
            }
            position += count;
        }
    }

    /** Overrides a method that Hadoop has from 3.3.5 on. */
    public void readVectored(List<? extends FileRange> ranges, IntFunction<ByteBuffer> allocate) throws IOException {
        checkOpen();
        VectoredRead.read(file, length(), ranges, allocate, this::count);
        Reference.reachabilityFence(this);
    }

    @Override
    public synchronized void seek(long position) throws IOException {
        checkOpen();
        checkPosition(position);
        if (position > length()) {
            throw new EOFException(FSExceptionMessages.CANNOT_SEEK_PAST_EOF + ": " + path + " has " + length() + " bytes");
        }
        this.position = position;
        seeks++;
    }

    @Override
    public synchronized long getPos() {
        return position;
    }

    @Override
    public boolean seekToNewSource(long position) {
        return false;
    }

    @Override
    public synchronized long skip(long count) throws IOException {
        checkOpen();
        long skipped = Math.max(0, Math.min(count, length() - position));
        position += skipped;
        return skipped;
    }

    @Override
    public synchronized int available() throws IOException {
        checkOpen();
        return (int) Math.min(Integer.MAX_VALUE, length() - position);
    }

    @Override
    public synchronized void unbuffer() {
        buffer = null;
        bufferStart = bufferEnd = 0;
    }

    @Override
    public synchronized void close() {
        if (!isClosed) {
            isClosed = true;
            unbuffer();
            release.clean();
        }
    }

    @Override
    public boolean hasCapability(String capability) {
        switch (capability.toLowerCase()) {
            case "in:readbytebuffer":
            case "in:preadbytebuffer":
            case "in:readvectored":
            case "in:unbuffer":
            case IOSTATISTICS:
                return true;
            default:
                return false;
        }
    }

    @Override
    public IOStatistics getIOStatistics() {
        return IOStatisticsBinding.dynamicIOStatistics()
                .withLongFunctionCounter(StreamStatisticNames.STREAM_READ_BYTES, name -> bytesFromBuffer + bytesPastBuffer.sum())
                .withLongFunctionCounter(StreamStatisticNames.STREAM_READ_SEEK_OPERATIONS, name -> seeks)
                .build();
    }

    /**
     * Asked for as late as possible. Until the client has returned the length or data, it switches to the new version of a
     * file that is replaced; after that, reads may fail.
     */
    private long length() throws IOException {
        if (knownLength < 0) {
            knownLength = Native.length(file);
        }
        return knownLength;
    }

    private boolean isBuffered() {
        return position >= bufferStart && position < bufferEnd;
    }

    /** Makes the buffer contain the position. Returns false at the end of the file. */
    private boolean fillBuffer() throws IOException {
        if (isBuffered()) {
            return true;
        }
        if (position > 0 && position >= length()) {
            return false;
        }
        if (buffer == null) {
            buffer = new byte[BUFFER_BYTES];
        }
        // Valid also if the read fails.
        bufferStart = bufferEnd = position;
        bufferEnd += Native.read(file, position, buffer, 0, buffer.length);
        return isBuffered();
    }

    private void checkOpen() throws IOException {
        if (isClosed) {
            throw new IOException(path + ": " + FSExceptionMessages.STREAM_IS_CLOSED);
        }
    }

    private void checkPosition(long position) throws EOFException {
        if (position < 0) {
            throw new EOFException(FSExceptionMessages.NEGATIVE_SEEK + ": " + position);
        }
    }

    private void countFromBuffer(int bytes) {
        bytesFromBuffer += bytes;
        countInFileSystem(bytes);
    }

    private void count(long bytes) {
        bytesPastBuffer.add(bytes);
        countInFileSystem(bytes);
    }

    private void countInFileSystem(long bytes) {
        if (statistics != null) {
            statistics.incrementBytesRead(bytes);
        }
    }
}
