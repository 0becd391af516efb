package org.citius.hadoop;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.io.InputStream;
import java.io.OutputStream;
import java.nio.ByteBuffer;
import java.nio.ReadOnlyBufferException;
import java.util.Arrays;
import java.util.Set;
import java.util.concurrent.Callable;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FSDataInputStream;
import org.apache.hadoop.fs.FileContext;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

/** Streams that get in each other's way, are misused, or are never closed. */
@Timeout(120)
final class StreamTests {
    private static final Path FILE = new Path("citius:///streams/file");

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

    /** A forgotten writer used to renew its lease, and so to block its path, until the process ended. */
    @Test
    void forgottenStreamsAreReleased() throws Exception {
        long client = new Cluster(FILE.toUri(), name -> null).sharedClient();
        long file = Native.open(client, FILE.toUri().getPath());
        assertEquals(1, new CitiusInputStream(file, "forgotten", null).read());
        Path path = FILE.suffix("-forgotten");
        fs.create(path, false).write(2);
        while (!fails(() -> Native.length(file)) || fails(() -> fs.createNewFile(path))) {
            System.gc();
            Thread.sleep(50);
        }
        assertEquals(0, fs.getFileStatus(path).getLen());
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
