package org.citius.flink;

import static org.citius.flink.Installation.fs;
import static org.citius.flink.Installation.read;
import static org.citius.flink.Installation.write;
import static org.junit.jupiter.api.Assertions.assertArrayEquals;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.FileNotFoundException;
import java.io.IOException;
import java.io.OutputStream;
import java.util.Arrays;
import java.util.HexFormat;
import java.util.List;
import java.util.Random;
import java.util.stream.Stream;
import org.apache.flink.core.fs.FSDataInputStream;
import org.apache.flink.core.fs.FileStatus;
import org.apache.flink.core.fs.FileSystem.WriteMode;
import org.apache.flink.core.fs.FileSystemSafetyNet;
import org.apache.flink.core.fs.Path;
import org.apache.flink.core.fs.RecoverableFsDataOutputStream;
import org.apache.flink.core.fs.RecoverableWriter;
import org.apache.flink.core.fs.RecoverableWriter.CommitRecoverable;
import org.apache.flink.core.fs.RecoverableWriter.ResumeRecoverable;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;

/** What Flink's suites leave open: crashes within writes and commits, the format of the state, renames, and reads at random. */
final class FileTests {
    private final Path folder = Installation.newPath();
    private final Path target = new Path(folder, "part 100%");
    private final RecoverableWriter writer;

    FileTests() throws IOException {
        writer = fs().createRecoverableWriter();
    }

    /** Writes a segment for each character. */
    private CommitRecoverable segments(String text) throws IOException {
        try (RecoverableFsDataOutputStream out = writer.open(target)) {
            for (char character : text.toCharArray()) {
                out.write(character);
                out.persist();
            }
            return out.closeForCommit().getRecoverable();
        }
    }

    private void assertOnlyTarget(String content) throws IOException {
        assertEquals(List.of(target), Stream.of(fs().listStatus(folder)).map(FileStatus::getPath).toList());
        assertEquals(content, read(target));
    }

    /** Flink closes the streams that a task leaves open, which used to publish them. */
    @Test
    void streamThatATaskLeavesOpenIsDiscarded() throws Exception {
        FileSystemSafetyNet.initializeSafetyNetForThread();
        try {
            write(target, "whole");
            fs().create(target, WriteMode.OVERWRITE).write('h');
        } finally {
            FileSystemSafetyNet.closeSafetyNetAndGuardedResourcesForThread();
        }
        assertOnlyTarget("whole");
    }

    @Test
    void syncPublishes() throws Exception {
        try (var out = fs().create(target, WriteMode.NO_OVERWRITE)) {
            out.write('a');
            out.sync();
            assertOnlyTarget("a");
            out.write('b');
        }
        assertOnlyTarget("ab");
    }

    @Test
    void tableThatRecordsAnotherPathCannotBeChanged() throws Exception {
        Path staging = Installation.newPath();
        write(new Path(staging, "metadata/v1.metadata.json"), "{\"location\":\"s3://bucket" + folder.getPath() + "\"}");
        write(new Path(staging, "data/old"), "rows");
        assertTrue(fs().rename(staging, folder));
        Path old = new Path(folder, "data/old");
        for (Executable change : List.<Executable>of(() -> write(old, "other"), () -> fs().delete(old, false),
                () -> fs().rename(old, staging), () -> writer.open(new Path(folder, "data/new")))) {
            String message = assertThrows(IOException.class, change).getMessage();
            assertTrue(message.contains("fs.s3.impl="), message);
        }
        assertEquals("rows", read(old));
    }

    /** Scheme and address used to be dropped. */
    @Test
    void pathInAnotherFileSystemIsRefused() throws Exception {
        write(target, "here");
        for (String prefix : List.of("citius://127.0.0.1:1", "//127.0.0.1:1", "file://")) {
            Path other = new Path(prefix + target.getPath());
            assertThrows(IllegalArgumentException.class, () -> fs().delete(other, false));
            assertThrows(IllegalArgumentException.class, () -> fs().rename(target, other.suffix("2")));
        }
        assertOnlyTarget("here");
    }

    @Test
    void commitAfterRecoveryCanBeRepeated() throws Exception {
        CommitRecoverable state = segments("abcdefghijkl");
        for (int i = 0; i < 2; i++) {
            writer.recoverForCommit(state).commitAfterRecovery();
            assertOnlyTarget("abcdefghijkl");
        }
        assertThrows(IOException.class, writer.recoverForCommit(state)::commit);
        fs().delete(target, false);
        writer.recoverForCommit(state).commitAfterRecovery();
        assertFalse(fs().exists(target));
    }

    @Test
    void commitContinuesAfterACrashWhileSegmentsWereDeleted() throws Exception {
        CommitRecoverable state = segments("abc");
        FileStatus[] segments = fs().listStatus(folder);
        write(segments[0].getPath(), "abc");
        fs().delete(segments[1].getPath(), false);
        writer.recoverForCommit(state).commitAfterRecovery();
        assertOnlyTarget("abc");
    }

    @Test
    void commitFailsIfASegmentIsMissing() throws Exception {
        CommitRecoverable state = segments("abc");
        fs().delete(fs().listStatus(folder)[1].getPath(), false);
        assertThrows(FileNotFoundException.class, writer.recoverForCommit(state)::commitAfterRecovery);
        assertFalse(fs().exists(target));
    }

    /** A task that was killed or cut off still holds the lease of its last segment. */
    @Test
    void recoveryAbortsTheEarlierTask() throws Exception {
        RecoverableFsDataOutputStream earlier = writer.open(target);
        earlier.write('a');
        ResumeRecoverable state = earlier.persist();
        earlier.write('x');
        earlier.persist();
        earlier.write('y');
        RecoverableFsDataOutputStream later = writer.recover(state);
        later.write('b');
        later.persist();
        later.write('c');
        assertThrows(IOException.class, earlier::persist);
        assertThrows(IOException.class, earlier::closeForCommit);
        later.closeForCommit().commit();
        assertOnlyTarget("abc");
    }

    @Test
    void closeWithoutACheckpointLeavesNothing() throws Exception {
        fs().mkdirs(folder);
        try (OutputStream out = writer.open(target)) {
            out.write(new byte[100_000]);
        }
        assertEquals(0, fs().listStatus(folder).length);
    }

    /** Savepoints outlive releases. */
    @Test
    void stateOfVersion1StaysReadable() throws Exception {
        byte[] golden = HexFormat.of().parseHex("00112233445566778899aabbccddeeff" + "0000000000000002" + "00" + "2f76312f66");
        write(new Path("/v1/.f.inprogress.00112233-4455-6677-8899-aabbccddeeff.0"), "abc");
        var serializer = writer.getCommitRecoverableSerializer();
        CommitRecoverable state = serializer.deserialize(1, golden);
        assertArrayEquals(golden, serializer.serialize(state));
        writer.recoverForCommit(state).commit();
        assertEquals("ab", read(new Path("/v1/f")));
        assertThrows(IOException.class, () -> serializer.deserialize(2, golden));
        assertThrows(IOException.class, () -> serializer.deserialize(1, Arrays.copyOf(golden, 20)));
    }

    @Test
    void renameAndCommitReplaceNothing() throws Exception {
        Path source = new Path(folder, "source");
        write(source, "first");
        assertTrue(fs().rename(source, target));
        assertFalse(fs().rename(source, new Path(folder, "other")));
        write(source, "second");
        assertFalse(fs().rename(source, target));
        assertThrows(IOException.class, writer.recoverForCommit(segments("a"))::commit);
        assertEquals("first", read(target));
    }

    @Test
    void readsAtRandomReturnTheMergedBytes() throws Exception {
        long seed = System.nanoTime();
        Random random = new Random(seed);
        byte[] content = new byte[3_000_000];
        random.nextBytes(content);
        try (RecoverableFsDataOutputStream out = writer.open(target)) {
            int split = random.nextInt(content.length);
            out.write(content, 0, split);
            out.persist();
            out.write(content, split, content.length - split);
            out.closeForCommit().commit();
        }
        Path withoutHost = new Path("citius://" + target.getPath());
        try (FSDataInputStream in = withoutHost.getFileSystem().open(withoutHost)) {
            for (int i = 0; i < 300; i++) {
                int start = random.nextInt(content.length);
                byte[] found = new byte[Math.min(content.length - start - 1, random.nextInt(200_000))];
                in.seek(start);
                assertEquals(content[start] & 0xff, in.read(), "seed " + seed);
                in.readNBytes(found, 0, found.length);
                assertArrayEquals(Arrays.copyOfRange(content, start + 1, (int) in.getPos()), found, "seed " + seed);
            }
        }
    }
}
