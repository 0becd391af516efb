package org.citius.hadoop;

import java.io.IOException;
import java.util.zip.CRC32C;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.CompositeCrcFileChecksum;
import org.apache.hadoop.fs.FileChecksum;
import org.apache.hadoop.util.DataChecksum;
import org.citius.Client;
import org.citius.Cluster;
import org.citius.FileInput;

/**
 * The checksums of files: the CRC32C of the content, which Hadoop calls {@code COMPOSITE-CRC32C}. It does not depend on the size
 * of blocks. Nothing stores it, so each request reads the file through the cache.
 *
 * <p>DistCp fails a copy if both sides have a checksum and these differ, even in their algorithm. The default of HDFS depends on
 * how the file was cut into blocks, so no algorithm would match it. DistCp therefore gets checksums only if both sides are in
 * Citius. It asks for that of the source with a length, and then, in the same thread, for that of the target without one.
 */
final class Checksums {
    /** DistCp's setting with the qualified path of its target. */
    private static final String DISTCP_TARGET = "distcp.target.final.path";
    /** The default of HDFS. It has no effect on the checksum, but DistCp can pass it on to a new file. */
    private static final int BYTES_PER_CRC = 512;
    private static final int BUFFER_BYTES = 256 << 10;

    private static final ThreadLocal<Boolean> IS_SOURCE_IN_CITIUS = ThreadLocal.withInitial(() -> false);

    private Checksums() {}

    /** The checksum of the first bytes of a file. Null if DistCp would compare it with that of another file system. */
    static FileChecksum ofStart(Client client, String name, long length, Configuration conf) throws IOException {
        if (length < 0) {
            throw new IllegalArgumentException("the length " + length + " is negative");
        }
        if (!Callers.include(Callers.DISTCP)) {
            return compute(client, name, length);
        }
        String target = conf.get(DISTCP_TARGET);
        if (target != null && !target.startsWith(Cluster.SCHEME + ":")) {
            return null;
        }
        FileChecksum checksum = compute(client, name, length);
        IS_SOURCE_IN_CITIUS.set(true);
        return checksum;
    }

    /** The checksum of a whole file. Null if DistCp would compare it with that of another file system. */
    static FileChecksum ofWhole(Client client, String name) throws IOException {
        boolean isComparable = IS_SOURCE_IN_CITIUS.get() || !Callers.include(Callers.DISTCP);
        IS_SOURCE_IN_CITIUS.remove();
        return isComparable ? compute(client, name, Long.MAX_VALUE) : null;
    }

    private static FileChecksum compute(Client client, String name, long length) throws IOException {
        CRC32C crc = new CRC32C();
        byte[] buffer = new byte[BUFFER_BYTES];
        try (FileInput in = new FileInput(client.open(name))) {
            long left = length;
            for (int count; (count = in.read(buffer, 0, (int) Math.min(left, buffer.length))) > 0; left -= count) {
                crc.update(buffer, 0, count);
            }
        }
        return new CompositeCrcFileChecksum((int) crc.getValue(), DataChecksum.Type.CRC32C, BYTES_PER_CRC);
    }
}
