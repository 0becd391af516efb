package org.citius.hadoop;

import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.util.UUID;
import org.apache.flink.core.fs.RecoverableWriter;
import org.apache.flink.core.io.SimpleVersionedSerializer;

/**
 * The state of an uncommitted file in a checkpoint of Flink.
 *
 * <pre>
 * version 1   id 16 bytes | length i64, big-endian | isMerged u8 | target, UTF-8 up to the end
 * </pre>
 */
final class FlinkRecoverable implements RecoverableWriter.ResumeRecoverable {
    private static final int VERSION = 1;
    private static final int HEADER_BYTES = 25;

    /** The path within its file system. It has no host, so that a savepoint stays valid if the master moves. */
    final String target;
    /** Tells the segments of this file from those of other files with the same target. */
    final UUID id;
    final long length;
    /** Whether the file was closed with a single segment, so that a commit only has to rename it. */
    final boolean isMerged;

    FlinkRecoverable(String target, UUID id, long length, boolean isMerged) {
        this.target = target;
        this.id = id;
        this.length = length;
        this.isMerged = isMerged;
    }

    /** Flink wants one serializer for each of the two interfaces of this class. */
    static final class Serializer<T> implements SimpleVersionedSerializer<T> {
        private final Class<T> type;

        Serializer(Class<T> type) {
            this.type = type;
        }

        @Override
        public int getVersion() {
            return VERSION;
        }

        @Override
        public byte[] serialize(T recoverable) {
            FlinkRecoverable state = (FlinkRecoverable) recoverable;
            byte[] target = state.target.getBytes(StandardCharsets.UTF_8);
            return ByteBuffer.allocate(HEADER_BYTES + target.length)
                    .putLong(state.id.getMostSignificantBits())
                    .putLong(state.id.getLeastSignificantBits())
                    .putLong(state.length)
                    .put((byte) (state.isMerged ? 1 : 0))
                    .put(target)
                    .array();
        }

        @Override
        public T deserialize(int version, byte[] serialized) throws IOException {
            if (version == VERSION && serialized.length > HEADER_BYTES) {
                ByteBuffer bytes = ByteBuffer.wrap(serialized);
                UUID id = new UUID(bytes.getLong(), bytes.getLong());
                long length = bytes.getLong();
                byte merged = bytes.get();
                String target = StandardCharsets.UTF_8.decode(bytes).toString();
                if (length >= 0 && (merged == 0 || merged == 1) && target.startsWith("/")) {
                    return type.cast(new FlinkRecoverable(target, id, length, merged == 1));
                }
            }
            throw new IOException("cannot read the state of an uncommitted file (version " + version
                    + "): restore the job with the file system and the release that wrote the checkpoint");
        }
    }
}
