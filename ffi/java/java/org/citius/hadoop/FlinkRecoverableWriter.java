package org.citius.hadoop;

import java.io.IOException;
import java.util.Objects;
import java.util.UUID;
import org.apache.flink.core.fs.Path;
import org.apache.flink.core.fs.RecoverableFsDataOutputStream;
import org.apache.flink.core.fs.RecoverableWriter;
import org.apache.flink.core.io.SimpleVersionedSerializer;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/** Lets Flink write a file across checkpoints and restarts, and commit it exactly once. {@link FlinkSegments} holds the data. */
final class FlinkRecoverableWriter implements RecoverableWriter {
    private static final Logger LOG = LoggerFactory.getLogger(FlinkRecoverableWriter.class);

    private final FlinkFileSystem fs;

    FlinkRecoverableWriter(FlinkFileSystem fs) {
        this.fs = fs;
    }

    @Override
    public RecoverableFsDataOutputStream open(Path path) throws IOException {
        FlinkRecoverable state = new FlinkRecoverable(fs.nameOf(path), UUID.randomUUID(), 0, false);
        FlinkSegments segments = new FlinkSegments(fs, state);
        return new SegmentStream(state, segments, segments.create(0));
    }

    @Override
    public boolean supportsResume() {
        return true;
    }

    @Override
    public RecoverableFsDataOutputStream recover(ResumeRecoverable recoverable) throws IOException {
        FlinkRecoverable state = (FlinkRecoverable) recoverable;
        FlinkSegments segments = new FlinkSegments(fs, state);
        segments.abortOpenSegment();
        segments.merge(state.length);
        return new SegmentStream(state, segments, null);
    }

    @Override
    public RecoverableFsDataOutputStream.Committer recoverForCommit(CommitRecoverable recoverable) {
        FlinkRecoverable state = (FlinkRecoverable) recoverable;
        return new SegmentCommitter(state, new FlinkSegments(fs, state));
    }

    /** Later checkpoints need the segments of earlier ones. Recovery and commit delete them. */
    @Override
    public boolean requiresCleanupOfRecoverableState() {
        return false;
    }

    @Override
    public boolean cleanupRecoverableState(ResumeRecoverable recoverable) {
        return false;
    }

    @Override
    public SimpleVersionedSerializer<CommitRecoverable> getCommitRecoverableSerializer() {
        return new FlinkRecoverable.Serializer<>(CommitRecoverable.class);
    }

    @Override
    public SimpleVersionedSerializer<ResumeRecoverable> getResumeRecoverableSerializer() {
        return new FlinkRecoverable.Serializer<>(ResumeRecoverable.class);
    }

    private static final class SegmentStream extends RecoverableFsDataOutputStream {
        private final FlinkRecoverable start;
        private final FlinkSegments segments;
        /** Null from a checkpoint until the next write. */
        private FlinkOutputStream segment;
        private long position;
        private boolean hasOneSegment = true;
        private boolean isClosed;

        SegmentStream(FlinkRecoverable start, FlinkSegments segments, FlinkOutputStream segment) {
            this.start = start;
            this.segments = segments;
            this.segment = segment;
            this.position = start.length;
        }

        @Override
        public synchronized void write(int value) throws IOException {
            openSegment().write(value);
            position++;
        }

        @Override
        public synchronized void write(byte[] source, int offset, int length) throws IOException {
            Objects.checkFromIndexSize(offset, length, source.length);
            // An empty segment would have the same name as the next one.
            if (length > 0) {
                openSegment().write(source, offset, length);
                position += length;
            }
        }

        @Override
        public synchronized long getPos() {
            return position;
        }

        @Override
        public void flush() {}

        @Override
        public synchronized void sync() throws IOException {
            checkOpen();
            if (segment != null) {
                try {
                    segment.close();
                } catch (IOException error) {
                    // The data is lost, so no later checkpoint may succeed.
                    isClosed = true;
                    throw error;
                }
                segment = null;
            }
        }

        @Override
        public synchronized ResumeRecoverable persist() throws IOException {
            sync();
            return new FlinkRecoverable(start.target, start.id, position, false);
        }

        @Override
        public synchronized Committer closeForCommit() throws IOException {
            sync();
            isClosed = true;
            return new SegmentCommitter(new FlinkRecoverable(start.target, start.id, position, hasOneSegment), segments);
        }

        /** Discards the data that was written after the last checkpoint. */
        @Override
        public synchronized void close() {
            isClosed = true;
            if (segment != null) {
                segment.discard();
            }
        }

        private FlinkOutputStream openSegment() throws IOException {
            checkOpen();
            if (segment == null) {
                segment = position == 0 ? segments.replaceEmptyFirst() : segments.create(position);
                hasOneSegment = position == 0;
            }
            return segment;
        }

        private void checkOpen() throws IOException {
            if (isClosed) {
                throw new IOException(start.target + ": the stream was closed");
            }
        }
    }

    private static final class SegmentCommitter implements RecoverableFsDataOutputStream.Committer {
        private final FlinkRecoverable state;
        private final FlinkSegments segments;

        SegmentCommitter(FlinkRecoverable state, FlinkSegments segments) {
            this.state = state;
            this.segments = segments;
        }

        @Override
        public void commit() throws IOException {
            if (!state.isMerged || segments.lengthAt(0) != state.length) {
                segments.merge(state.length);
            }
            segments.publish();
        }

        @Override
        public void commitAfterRecovery() throws IOException {
            if (segments.exist()) {
                commit();
            } else if (!segments.isPublished()) {
                // Not an error: compaction and consumers remove committed files, and the job could never restart.
                LOG.warn("Neither {} nor its uncommitted data exists; assuming that it was committed and then removed",
                        state.target);
            }
        }

        @Override
        public CommitRecoverable getRecoverable() {
            return state;
        }
    }
}
