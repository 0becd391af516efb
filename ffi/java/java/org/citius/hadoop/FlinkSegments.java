package org.citius.hadoop;

import java.io.FileNotFoundException;
import java.io.IOException;
import org.apache.flink.core.fs.FSDataInputStream;
import org.apache.flink.core.fs.FileStatus;
import org.apache.flink.core.fs.FileSystem.WriteMode;
import org.apache.flink.core.fs.Path;

/**
 * The hidden files that hold an uncommitted file of Flink.
 *
 * <p>Only closed files are durable in Citius, so each checkpoint ends a segment. A segment is named by its offset in the
 * file, and its length therefore leads to the next one:
 *
 * <pre>
 * .part-0.inprogress.ID.0      100 bytes
 * .part-0.inprogress.ID.100     50 bytes
 * .part-0.inprogress.ID.150    being written
 * </pre>
 *
 * <p>The first segment exists from the first checkpoint until the commit. A merge replaces it atomically before it deletes
 * any other, so the chain holds the same bytes wherever a crash interrupts the merge.
 */
final class FlinkSegments {
    private static final int COPY_BYTES = 1 << 20;

    private final FlinkFileSystem fs;
    private final Path target;
    /** The path of a segment within the file system, without the offset. */
    private final String prefix;

    FlinkSegments(FlinkFileSystem fs, FlinkRecoverable state) {
        this.fs = fs;
        this.target = fs.pathOf(state.target);
        String directory = state.target.substring(0, state.target.lastIndexOf('/'));
        this.prefix = directory + "/." + target.getName() + ".inprogress." + state.id + ".";
    }

    /** Never overwrites, so that a task that Flink has given up cannot replace the data of its successor. */
    FlinkOutputStream create(long offset) throws IOException {
        return fs.createInCitius(segment(offset), WriteMode.NO_OVERWRITE);
    }

    /** Creates the first segment again, after a checkpoint of the empty file has left an empty one. */
    FlinkOutputStream replaceEmptyFirst() throws IOException {
        FlinkOutputStream out = fs.createInCitius(segment(0), WriteMode.OVERWRITE);
        // Checked after the create, which keeps other writers out.
        if (lengthAt(0) != 0) {
            out.discard();
            throw HadoopFailures.alreadyExists("another task has continued to write " + target);
        }
        return out;
    }

    boolean exist() throws IOException {
        return fs.exists(segment(0));
    }

    boolean isPublished() throws IOException {
        return fs.exists(target);
    }

    long lengthAt(long offset) throws IOException {
        try {
            return fs.getFileStatus(segment(offset)).getLen();
        } catch (FileNotFoundException error) {
            throw missing(offset);
        }
    }

    /** Leaves a single segment with the first bytes of the file. Fails without a change if some of them are missing. */
    void merge(long length) throws IOException {
        if (lengthAt(0) != length) {
            replaceFirst(length);
        }
        for (FileStatus status : fs.listStatus(target.getParent())) {
            String name = fs.nameOf(status.getPath());
            if (name.startsWith(prefix) && !name.equals(prefix + 0)) {
                fs.delete(status.getPath(), false);
            }
        }
    }

    /**
     * Aborts the segment that a crashed or cut-off task may still have open, whose lease would block its name. An empty
     * segment takes its place, and the next merge deletes that.
     */
    void abortOpenSegment() throws IOException {
        long end = 0;
        for (long length = lengthAt(0); length > 0; length = fs.exists(segment(end)) ? lengthAt(end) : 0) {
            end += length;
        }
        fs.createInCitius(segment(end), WriteMode.OVERWRITE).close();
    }

    /** Renames the single segment to the target, which must not exist. */
    void publish() throws IOException {
        if (!fs.renameOrThrow(segment(0), target)) {
            throw new IOException("cannot rename " + segment(0) + " to " + target);
        }
    }

    private void replaceFirst(long length) throws IOException {
        FlinkOutputStream out = fs.createInCitius(segment(0), WriteMode.OVERWRITE);
        try {
            byte[] buffer = new byte[(int) Math.min(COPY_BYTES, length)];
            while (out.getPos() < length) {
                long offset = out.getPos();
                long end = Math.min(length, offset + lengthAt(offset));
                try (FSDataInputStream in = fs.open(segment(offset))) {
                    do {
                        int count = in.read(buffer, 0, (int) Math.min(buffer.length, end - out.getPos()));
                        if (count <= 0) {
                            throw missing(out.getPos());
                        }
                        out.write(buffer, 0, count);
                    } while (out.getPos() < end);
                }
            }
            out.close();
        } finally {
            out.discard();
        }
    }

    private IOException missing(long offset) {
        return new FileNotFoundException("the uncommitted data of " + target + " is missing from offset " + offset
                + ": it was committed or deleted after this checkpoint; restore the job from its latest checkpoint");
    }

    private Path segment(long offset) {
        return fs.pathOf(prefix + offset);
    }
}
