package org.citius.hadoop;

import java.io.IOException;
import org.apache.flink.core.fs.Path;
import org.apache.flink.core.fs.RecoverableFsDataOutputStream;
import org.apache.flink.core.fs.RecoverableWriter;
import org.apache.flink.core.io.SimpleVersionedSerializer;

/**
 * Leaves the files of a sink to the store's own writer, if Citius would allow them. A checkpoint records uncommitted files in
 * the format of their writer, and must be restored with Citius as well as without it.
 */
final class FlinkStoreWriter implements RecoverableWriter {
    /** Flink writes this file of a checkpoint with a recoverable writer too, but never records that writer's state. */
    private static final String CHECKPOINT_METADATA = "_metadata";

    private final FlinkFileSystem fs;
    private final RecoverableWriter original;

    FlinkStoreWriter(FlinkFileSystem fs, RecoverableWriter original) {
        this.fs = fs;
        this.original = original;
    }

    @Override
    public RecoverableFsDataOutputStream open(Path path) throws IOException {
        if (fs.checkWritable(path) && path.getName().equals(CHECKPOINT_METADATA)) {
            return new FlinkRecoverableWriter(fs).open(path);
        }
        return original.open(path);
    }

    @Override
    public boolean supportsResume() {
        return original.supportsResume();
    }

    @Override
    public RecoverableFsDataOutputStream recover(ResumeRecoverable recoverable) throws IOException {
        return original.recover(recoverable);
    }

    @Override
    public RecoverableFsDataOutputStream.Committer recoverForCommit(CommitRecoverable recoverable) throws IOException {
        return original.recoverForCommit(recoverable);
    }

    @Override
    public boolean requiresCleanupOfRecoverableState() {
        return original.requiresCleanupOfRecoverableState();
    }

    @Override
    public boolean cleanupRecoverableState(ResumeRecoverable recoverable) throws IOException {
        return original.cleanupRecoverableState(recoverable);
    }

    @Override
    public SimpleVersionedSerializer<CommitRecoverable> getCommitRecoverableSerializer() {
        return original.getCommitRecoverableSerializer();
    }

    @Override
    public SimpleVersionedSerializer<ResumeRecoverable> getResumeRecoverableSerializer() {
        return original.getResumeRecoverableSerializer();
    }
}
