package org.citius.hadoop;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.io.InputStream;
import java.io.OutputStream;
import java.nio.ByteBuffer;
import java.nio.ReadOnlyBufferException;
import java.nio.file.Files;
import java.util.Arrays;
import java.util.List;
import java.util.Set;
import java.util.concurrent.Callable;
import java.util.concurrent.CountDownLatch;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FSDataInputStream;
import org.apache.hadoop.fs.FSDataOutputStream;
import org.apache.hadoop.fs.FileContext;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.StreamCapabilities;
import org.apache.hadoop.fs.permission.FsPermission;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

/** Streams that get in each other's way, are misused, or are never closed. */
@Timeout(120)
final class StreamTests {
    private static final Path FILE = new Path("citius:///streams/file");
    /** More than the buffers of the stream and of the client, so that a part has reached the worker. */
    private static final int HALF_FILE_BYTES = 3 << 20;

    private FileSystem fs;

    @BeforeEach
    void createFile() throws IOException {
        fs = FILE.getFileSystem(new Configuration());
        fs.delete(FILE.getParent(), true);
        overwrite(1);
    }

    private void overwrite(int value) throws IOException {
        try (OutputStream out = fs.create(FILE, true)) {
            out.write(value);
        }
    }

    private int read() throws IOException {
        try (InputStream in = fs.open(FILE)) {
            return in.read();
        }
    }

    /** All writers of a Paimon table overwrite the same hint file. All but one used to fail. */
    @Test
    void overwritesAtTheSameTimeAllSucceed() throws Exception {
        FileTests.winners(i -> () -> {
            overwrite(10 + i);
            return true;
        });
        assertTrue(read() >= 10);
    }

    /** The stream used to ask for the length at once, after which the client may not switch to the new version. */
    @Test
    void fileThatIsReplacedBeforeTheFirstReadCanBeRead() throws Exception {
        // A renamed file is not in the cache, so the old version is gone after the overwrite.
        Path hint = FILE.suffix("-hint");
        assertTrue(fs.rename(FILE, hint));
        try (InputStream in = fs.open(hint)) {
            try (OutputStream out = fs.create(hint, true)) {
                out.write(new byte[] {2, 3});
            }
            String content = Arrays.toString(in.readAllBytes());
            assertTrue(Set.of("[1]", "[2, 3]").contains(content), content);
        }
    }

    @Test
    void overwriteTakesOverFromAWriterThatDoesNotFinish() throws Exception {
        OutputStream stuck = fs.create(FILE, true);
        stuck.write(2);
        try (OutputStream out = fs.create(FILE, true)) {
            out.write(3);
            assertEquals(1, read());
        }
        assertThrows(IOException.class, stuck::close);
        assertEquals(3, read());
        assertEquals(1, fs.listStatus(FILE.getParent()).length);
    }

    /** The native library used to write into such a buffer. */
    @Test
    void readOnlyBufferIsRefused() throws Exception {
        ByteBuffer buffer = ByteBuffer.allocateDirect(1).asReadOnlyBuffer();
        try (FSDataInputStream in = fs.open(FILE)) {
            assertThrows(ReadOnlyBufferException.class, () -> in.read(buffer));
            assertThrows(ReadOnlyBufferException.class, () -> in.read(0, buffer));
        }
        assertEquals(0, buffer.get(0));
    }

    @Test
    void zeroCopyReadGivesMappedBytesThatOutliveTheStream() throws Exception {
        Path path = FILE.suffix("-mapped");
        try (OutputStream out = fs.create(path)) {
            out.write(new byte[] {1, 2, 3, 4, 5});
        }
        ByteBuffer mapped;
        try (FSDataInputStream in = fs.open(path)) {
            in.seek(1);
            mapped = in.read(null, 3);
            assertEquals(5, in.read());
            assertEquals(null, in.read(null, 3));
            in.releaseBuffer(mapped);
        }
        assertTrue(mapped.isDirect() && mapped.isReadOnly());
        assertEquals(ByteBuffer.wrap(new byte[] {2, 3, 4}), mapped);
    }

    /** A forgotten writer used to renew its lease, and so to block its path, until the process ended. */
    @Test
    void forgottenWriterIsReleased() throws Exception {
        Path path = FILE.suffix("-forgotten");
        fs.create(path, false).write(2);
        while (fails(() -> fs.createNewFile(path))) {
            System.gc();
            Thread.sleep(50);
        }
        assertEquals(0, fs.getFileStatus(path).getLen());
    }

    private static FSDataOutputStream writeHalf() throws IOException {
        FSDataOutputStream out = FILE.getFileSystem(new Configuration()).create(FILE, true);
        out.write(new byte[HALF_FILE_BYTES]);
        return out;
    }

    @Test
    void abortKeepsTheOldFile() throws Exception {
        try (FSDataOutputStream out = writeHalf()) {
            assertTrue(out.hasCapability(StreamCapabilities.ABORTABLE_STREAM));
            assertFalse(out.abort().alreadyClosed());
            assertTrue(out.abort().alreadyClosed());
            assertThrows(IOException.class, () -> out.write(2));
        }
        assertEquals(1, read());
    }

    @Test
    void closeByAFinalizerKeepsTheOldFile() throws Exception {
        CountDownLatch finalized = new CountDownLatch(1);
        new Object() {
            private final OutputStream out = writeHalf();

            @Override
            @SuppressWarnings({"deprecation", "removal"})
            protected void finalize() throws IOException {
                try {
                    out.close();
                } finally {
                    finalized.countDown();
                }
            }
        };
        while (finalized.getCount() > 0) {
            System.gc();
            Thread.sleep(50);
        }
        assertEquals(1, read());
    }

    /** The program that {@link #runProgram} runs. At its exit, Hadoop closes the file system. */
    public static void main(String[] arguments) throws IOException {
        FSDataOutputStream out = writeHalf();
        if (arguments[0].equals("hflush")) {
            out.hflush();
        }
    }

    private void runProgram(String end) throws Exception {
        Process program = new ProcessBuilder("java", "-cp", System.getProperty("java.class.path"), getClass().getName(), end)
                .redirectErrorStream(true).start();
        String printed = new String(program.getInputStream().readAllBytes());
        assertEquals(0, program.waitFor(), printed);
    }

    @Test
    void exitKeepsTheOldFileUnlessTheNewOneWasFlushed() throws Exception {
        runProgram("hflush");
        assertEquals(HALF_FILE_BYTES, length(FILE));
        overwrite(1);
        runProgram("nothing");
        assertEquals(1, read());
    }

    private long length(Path path) throws IOException {
        return fs.exists(path) ? fs.getFileStatus(path).getLen() : -1;
    }

    @Test
    void hsyncStoresOrThrows() throws Exception {
        Path path = FILE.suffix("-synced");
        FSDataOutputStream out = fs.create(path);
        assertTrue(out.hasCapability("hsync"));
        for (int count = 1; count <= 3; count++) {
            out.write(count);
            out.hsync();
            assertEquals(count, stored(path).length());
        }
        out.close();
        fs.delete(path, false);
        FSDataOutputStream deleted = fs.create(path);
        deleted.write(1);
        fs.delete(path, false);
        deleted.hflush();
        assertThrows(IOException.class, deleted::hsync);
        deleted.hflush();
        assertThrows(IOException.class, deleted::close);
    }

    private static java.io.File stored(Path path) {
        return new java.io.File(System.getenv("ROOT_FOLDER"), path.toUri().getPath());
    }

    /** Such an overwrite writes a hidden file, where a sync used to leave its bytes. */
    @Test
    void hsyncOfAnOverwriteThatTookOverReachesItsPath() throws Exception {
        try (FSDataOutputStream stuck = fs.create(FILE, true); FSDataOutputStream out = fs.create(FILE, true)) {
            out.write(3);
            out.hsync();
            assertEquals(3, read());
            out.write(4);
            stuck.abort();
        }
        assertEquals(2, length(FILE));
        assertEquals(1, fs.listStatus(FILE.getParent()).length);
    }

    /** The long log has no local copy of its first bytes, and the private one must keep its first write. */
    @Test
    void hflushPublishesInTheBackground() throws Exception {
        Path log = FILE.suffix("-log");
        Path secret = FILE.suffix("-secret");
        FSDataOutputStream privateLog = FileSystem.create(fs, secret, new FsPermission((short) 0600));
        try (privateLog; FSDataOutputStream longLog = writeHalf(); FSDataOutputStream shortLog = fs.create(log)) {
            privateLog.write(1);
            privateLog.hflush();
            assertFalse(shortLog.hasCapability("hflush"));
            shortLog.write(1);
            shortLog.hflush();
            longLog.hflush();
            assertEquals(-1, length(log));
            while (length(log) != 1 || length(secret) != 1 || length(FILE) != HALF_FILE_BYTES) {
                Thread.sleep(100);
            }
            shortLog.write(2);
            longLog.write(2);
        }
        assertEquals("rw-------", fs.getFileStatus(secret).getPermission().toString());
        assertEquals(2, stored(log).length());
        assertEquals(HALF_FILE_BYTES + 1, stored(FILE).length());
    }

    @Test
    void logThatMetAConflictOrWasDeletedFailsItsClose() throws Exception {
        Path contested = FILE.suffix("-contested");
        Path deleted = FILE.suffix("-deleted");
        List<FSDataOutputStream> logs = List.of(fs.create(contested), fs.create(deleted));
        for (FSDataOutputStream log : logs) {
            log.write(1);
            log.hflush();
        }
        Files.writeString(stored(contested).toPath(), "theirs");
        fs.delete(deleted, false);
        // The others are due no later than this one.
        Path last = FILE.suffix("-last");
        try (FSDataOutputStream log = fs.create(last)) {
            log.hflush();
            while (length(last) < 0) {
                Thread.sleep(100);
            }
        }
        logs.forEach(log -> assertThrows(IOException.class, log::close));
        assertEquals("theirs", Files.readString(stored(contested).toPath()));
        assertFalse(fs.exists(deleted));
    }

    private static boolean fails(Callable<?> action) throws Exception {
        try {
            action.call();
            return false;
        } catch (IOException error) {
            return true;
        }
    }

    /** A FileContext cannot be closed, and each one used to keep a connection open. */
    @Test
    void fileContextsShareAConnection() throws Exception {
        java.io.File descriptors = new java.io.File("/proc/self/fd");
        int before = descriptors.list().length;
        for (int i = 0; i < 100; i++) {
            FileContext.getFileContext(FILE.toUri(), fs.getConf()).getFileStatus(FILE);
        }
        assertTrue(descriptors.list().length < before + 50);
    }
}
