package org.citius.hadoop;

import java.io.EOFException;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.function.IntConsumer;
import java.util.function.IntFunction;
import org.apache.hadoop.fs.FileRange;
import org.citius.FileContent;

/**
 * Reads many ranges of a file with one call of the native library, which asks all workers at the same time.
 *
 * <p>A class of its own, because Hadoop before 3.3.5 has no {@link FileRange}.
 */
final class VectoredRead {
    private VectoredRead() {}

    static void read(FileContent file, List<? extends FileRange> ranges, IntFunction<ByteBuffer> allocate,
            IntConsumer counter) throws IOException {
        check(file.size(), ranges);
        List<ByteBuffer> buffers = new ArrayList<>();
        int count = ranges.size();
        long[] positions = new long[count];
        byte[][] targets = new byte[count][];
        int[] offsets = new int[count];
        int[] lengths = new int[count];
        for (int i = 0; i < count; i++) {
            FileRange range = ranges.get(i);
            range.setData(new CompletableFuture<>());
            ByteBuffer buffer = allocate.apply(range.getLength());
            buffers.add(buffer);
            positions[i] = range.getOffset();
            lengths[i] = range.getLength();
            boolean isArray = buffer.hasArray();
            targets[i] = isArray ? buffer.array() : new byte[range.getLength()];
            offsets[i] = isArray ? buffer.arrayOffset() + buffer.position() : 0;
        }
        try {
            file.readRanges(positions, targets, offsets, lengths);
        } catch (IOException error) {
            ranges.forEach(range -> range.getData().completeExceptionally(error));
            return;
        }
        for (int i = 0; i < count; i++) {
            ByteBuffer buffer = buffers.get(i);
            if (!buffer.hasArray()) {
                buffer.duplicate().put(targets[i]);
            }
            buffer.limit(buffer.position() + lengths[i]);
            counter.accept(lengths[i]);
            ranges.get(i).getData().complete(buffer);
        }
    }

    /** Hadoop's own streams refuse the same ranges. */
    private static void check(long fileLength, List<? extends FileRange> ranges) throws EOFException {
        List<FileRange> sorted = new ArrayList<>(ranges);
        for (FileRange range : sorted) {
            if (range.getLength() < 0) {
                throw new IllegalArgumentException("the length of " + range + " is negative");
            }
            if (range.getOffset() < 0 || range.getOffset() + range.getLength() > fileLength) {
                throw new EOFException(range + " is not within the file, which has " + fileLength + " bytes");
            }
        }
        sorted.sort(Comparator.comparingLong(FileRange::getOffset));
        for (int i = 1; i < sorted.size(); i++) {
            FileRange before = sorted.get(i - 1);
            if (before.getOffset() + before.getLength() > sorted.get(i).getOffset()) {
                throw new IllegalArgumentException(before + " and " + sorted.get(i) + " overlap");
            }
        }
    }
}
