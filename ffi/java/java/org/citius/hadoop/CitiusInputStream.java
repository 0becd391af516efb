package org.citius.hadoop;

import java.io.EOFException;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.util.EnumSet;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.atomic.LongAdder;
import java.util.function.IntFunction;
import org.apache.hadoop.fs.ByteBufferPositionedReadable;
import org.apache.hadoop.fs.ByteBufferReadable;
import org.apache.hadoop.fs.ByteBufferUtil;
import org.apache.hadoop.fs.CanUnbuffer;
import org.apache.hadoop.fs.FSExceptionMessages;
import org.apache.hadoop.fs.FSInputStream;
import org.apache.hadoop.fs.FileRange;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.HasEnhancedByteBufferAccess;
import org.apache.hadoop.fs.ReadOption;
import org.apache.hadoop.fs.StreamCapabilities;
import org.apache.hadoop.fs.statistics.IOStatistics;
import org.apache.hadoop.fs.statistics.IOStatisticsSource;
import org.apache.hadoop.fs.statistics.StreamStatisticNames;
import org.apache.hadoop.fs.statistics.impl.IOStatisticsBinding;
import org.apache.hadoop.io.ByteBufferPool;
import org.citius.FileContent;
import org.citius.FileInput;

/**
 * Adds Hadoop's interfaces to a {@link FileInput}.
 *
 * <p>Positioned reads neither use nor change the position, and any number of threads can make them at the same time.
 */
final class CitiusInputStream extends FSInputStream implements ByteBufferReadable, ByteBufferPositionedReadable, CanUnbuffer,
        HasEnhancedByteBufferAccess, StreamCapabilities, IOStatisticsSource {
    private final FileContent file;
    private final FileInput in;
    private final String path;
    private final FileSystem.Statistics statistics;
    /** The bytes that did not pass through {@link #in}. */
    private final LongAdder bytesPastInput = new LongAdder();
    /** The buffers that were copied to because nothing could be mapped, until they are released. */
    private final Map<ByteBuffer, ByteBufferPool> pooled = new IdentityHashMap<>(0);
    private long seeks;

    CitiusInputStream(FileContent file, String path, FileSystem.Statistics statistics) {
        this.file = file;
        this.in = new FileInput(file);
        this.path = path;
        this.statistics = statistics;
    }

    @Override
    public int read() throws IOException {
        int value = in.read();
        count(value < 0 ? 0 : 1);
        return value;
    }

    @Override
    public int read(byte[] target, int offset, int length) throws IOException {
        return count(in.read(target, offset, length));
    }

    @Override
    public int read(ByteBuffer target) throws IOException {
        return count(in.read(target));
    }

    @Override
    public int read(long position, byte[] target, int offset, int length) throws IOException {
        in.checkOpen();
        validatePositionedReadArgs(position, target, offset, length);
        return length == 0 ? 0 : countPastInput(file.read(position, target, offset, length));
    }

    @Override
    public int read(long position, ByteBuffer target) throws IOException {
        in.checkOpen();
        if (position < 0) {
            throw new EOFException(FSExceptionMessages.NEGATIVE_SEEK + ": " + position);
        }
        return target.hasRemaining() ? countPastInput(file.read(position, target)) : 0;
    }

    @Override
    public void readFully(long position, ByteBuffer target) throws IOException {
        while (target.hasRemaining()) {
            int count = read(position, target);
            if (count < 0) {
                throw new EOFException(path + " ends at offset " + file.size() + ", before the buffer is full");
            }
            position += count;
        }
    }

    /** Overrides a method that Hadoop has from 3.3.5 on. */
    public void readVectored(List<? extends FileRange> ranges, IntFunction<ByteBuffer> allocate) throws IOException {
        in.checkOpen();
        VectoredRead.read(file, ranges, allocate, this::countPastInput);
    }

    /**
     * Returns the memory of this host's worker, whose checksums are verified whatever the options. If that cannot be mapped, this
     * copies to a buffer of the pool.
     */
    @Override
    public synchronized ByteBuffer read(ByteBufferPool pool, int lengthMax, EnumSet<ReadOption> options) throws IOException {
        if (lengthMax < 0) {
            throw new IllegalArgumentException("the length " + lengthMax + " is negative");
        }
        if (in.available() == 0 || lengthMax == 0) {
            return lengthMax == 0 ? ByteBuffer.allocate(0) : null;
        }
        Optional<ByteBuffer> view = file.view(in.position(), lengthMax);
        if (view.isPresent()) {
            countPastInput((int) in.skip(view.get().remaining()));
            return view.get();
        }
        ByteBuffer copy = ByteBufferUtil.fallbackRead(this, pool, lengthMax);
        pooled.put(copy, pool);
        return copy;
    }

    /** A mapped buffer stays valid. It is unmapped when it is garbage. */
    @Override
    public synchronized void releaseBuffer(ByteBuffer buffer) {
        ByteBufferPool pool = pooled.remove(buffer);
        if (pool != null) {
            pool.putBuffer(buffer);
        }
    }

    @Override
    public synchronized void seek(long position) throws IOException {
        in.seek(position);
        seeks++;
    }

    @Override
    public long getPos() {
        return in.position();
    }

    @Override
    public boolean seekToNewSource(long position) {
        return false;
    }

    @Override
    public long skip(long count) throws IOException {
        return in.skip(count);
    }

    @Override
    public int available() throws IOException {
        return in.available();
    }

    @Override
    public void unbuffer() {
        in.unbuffer();
    }

    @Override
    public void close() {
        in.close();
        in.unbuffer();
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
                .withLongFunctionCounter(StreamStatisticNames.STREAM_READ_BYTES, name -> in.bytesRead() + bytesPastInput.sum())
                .withLongFunctionCounter(StreamStatisticNames.STREAM_READ_SEEK_OPERATIONS, name -> seeks)
                .build();
    }

    /** Returns the count, or -1 for none. */
    private int countPastInput(int count) {
        bytesPastInput.add(count);
        return count == 0 ? -1 : count(count);
    }

    private int count(int count) {
        statistics.incrementBytesRead(Math.max(count, 0));
        return count;
    }
}
