package org.citius.hadoop;

import static org.citius.hadoop.ProgramTests.distCp;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.io.FileNotFoundException;
import java.io.IOException;
import java.io.InputStream;
import java.io.OutputStream;
import java.net.URI;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.util.Random;
import java.util.UUID;
import java.util.zip.CRC32C;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FileChecksum;
import org.apache.hadoop.fs.FileStatus;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.MD5MD5CRC32CastagnoliFileChecksum;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.RawLocalFileSystem;
import org.apache.hadoop.io.MD5Hash;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** The checksums of files, and what DistCp does with them. */
final class ChecksumTests {
    private final String folder = "citius:///checksums/" + UUID.randomUUID();
    private final FileSystem fs = new Path(folder).getFileSystem(new Configuration());

    ChecksumTests() throws IOException {}

    private void write(String name, String text) throws IOException {
        try (OutputStream out = fs.create(new Path(folder, name))) {
            out.write(text.getBytes(StandardCharsets.UTF_8));
        }
    }

    private String read(String name) throws IOException {
        try (InputStream in = fs.open(new Path(folder, name))) {
            return new String(in.readAllBytes(), StandardCharsets.UTF_8);
        }
    }

    @Test
    void checksumIsTheCrc32cOfTheContent() throws Exception {
        write("digits", "123456789");
        String printed = ProgramTests.shell(new Configuration(), 0, "-checksum", folder + "/digits");
        assertEquals(folder + "/digits\tCOMPOSITE-CRC32C\te3069283\n", printed);

        Path path = new Path(folder, "large");
        byte[] content = new byte[700_001];
        new Random(1).nextBytes(content);
        try (OutputStream out = fs.create(path)) {
            out.write(content);
        }
        for (int length : new int[] {0, 1, 300_000, content.length, content.length + 1}) {
            CRC32C crc = new CRC32C();
            crc.update(content, 0, Math.min(length, content.length));
            assertEquals((int) crc.getValue(), ByteBuffer.wrap(fs.getFileChecksum(path, length).getBytes()).getInt());
        }
        assertThrows(FileNotFoundException.class, () -> fs.getFileChecksum(new Path(folder)));
    }

    /** DistCp used to skip a newer file of the same length, and so did not restore it. */
    @Test
    void distCpUpdatesExactlyTheFilesThatDiffer() throws Exception {
        write("live/same", "same");
        write("backup/same", "same");
        write("backup/changed", "good");
        write("live/changed", "evil");
        Path same = new Path(folder, "live/same");
        fs.setTimes(same, 1000, -1);
        distCp("-update", folder + "/backup", folder + "/live");
        assertEquals("good", read("live/changed"));
        assertEquals(1000, fs.getFileStatus(same).getModificationTime());
    }

    @Test
    void distCpCopiesToAndFromAFileSystemWithOtherChecksums(@TempDir java.nio.file.Path local) throws Exception {
        write("out/file", "text");
        String setting = "-Dfs.other.impl=" + OtherFileSystem.class.getName();
        // The file system of this process was not made with the settings of the job, as that of a task is.
        distCp(setting, "-Dfs.citius.impl.disable.cache=true", "-update", folder + "/out", "other://" + local);
        distCp(setting, "-update", "other://" + local, folder + "/back");
        assertEquals("text", read("back/file"));
    }

    /** Local files, with the kind of checksum that HDFS has by default. */
    public static final class OtherFileSystem extends RawLocalFileSystem {
        @Override
        public URI getUri() {
            return URI.create("other:///");
        }

        @Override
        public String getScheme() {
            return "other";
        }

        /** The inherited status reads its owner later, from a path that must have the scheme {@code file}. */
        @Override
        public FileStatus getFileStatus(Path path) throws IOException {
            FileStatus status = super.getFileStatus(path);
            return new FileStatus(status.getLen(), status.isDirectory(), 1, 1 << 20, status.getModificationTime(), status.getPath());
        }

        @Override
        public FileChecksum getFileChecksum(Path path, long length) throws IOException {
            try (InputStream in = open(path)) {
                return new MD5MD5CRC32CastagnoliFileChecksum(512, 0, MD5Hash.digest(in));
            }
        }
    }
}
