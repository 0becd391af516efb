package org.citius.nio;

import static org.junit.jupiter.api.Assertions.assertArrayEquals;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.net.URI;
import java.nio.ByteBuffer;
import java.nio.ReadOnlyBufferException;
import java.nio.channels.FileChannel;
import java.nio.file.FileSystem;
import java.nio.file.FileSystemException;
import java.nio.file.FileSystems;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.TimeUnit;
import org.citius.Citius;
import org.citius.Client;
import org.citius.MappedFile;
import org.citius.ReadableFile;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

/** Mapped files keep their bytes whatever happens, and give their memory back when they are garbage. */
@Timeout(300)
final class MappingTests {
    /** A cluster that a test may fill or kill. */
    private static final class OwnCluster implements AutoCloseable {
        final Path root = Files.createTempDirectory("root");
        final Process server;
        final FileSystem fileSystem;

        OwnCluster(String memory) throws Exception {
            Path home = Files.createTempDirectory("home");
            server = new ProcessBuilder("citius", "--quiet", "--home", home.toString(), "local", "--listen=127.0.0.1:0", "--shards=1",
                    "--keep-memory=0", "--memory", memory, "--root", root.toString()).inheritIO().start();
            while (!Files.exists(home.resolve("endpoint"))) {
                assertFalse(server.waitFor(20, TimeUnit.MILLISECONDS));
            }
            URI uri = URI.create("citius://" + Files.readString(home.resolve("endpoint")).trim());
            fileSystem = FileSystems.newFileSystem(uri, Map.of("fs.citius.token.file", home.resolve("token"), "fs.citius.timeout", "5s"));
        }

        /** A file of zeros, but for these bytes at its end. */
        Path sparse(String name, long length, byte[] end) throws IOException {
            try (FileChannel channel = FileChannel.open(root.resolve(name), StandardOpenOption.CREATE, StandardOpenOption.WRITE)) {
                channel.write(ByteBuffer.wrap(end), length - end.length);
            }
            return fileSystem.getPath(name);
        }

        @Override
        public void close() throws IOException {
            fileSystem.close();
            server.destroyForcibly().onExit().join();
        }
    }

    @Test
    void buffersOutliveCloseEvictionAndTheWorker() throws Exception {
        byte[] content = Places.noise(5 << 20);
        List<ByteBuffer> kept = new ArrayList<>();
        try (OwnCluster cluster = new OwnCluster("128MiB")) {
            Path path = Files.write(cluster.fileSystem.getPath("file"), content);
            MappedFile mapped = Citius.map(path);
            kept.add(mapped.buffers().get(0).position(7).slice());
            mapped.close();
            assertThrows(IllegalStateException.class, () -> mapped.get(0));
            try (FileChannel channel = FileChannel.open(path); ReadableFile file = Citius.client(path).open("/file")) {
                kept.add(channel.map(FileChannel.MapMode.READ_ONLY, 7, content.length - 7).duplicate());
                kept.add(file.view(7, content.length).orElseThrow().slice());
            }
            Files.delete(path);
            for (int i = 0; i < 8; i++) {
                Citius.load(cluster.sparse("filler-" + i, 32 << 20, new byte[] {1}));
            }
        }
        for (int round = 0; round < 5; round++) {
            System.gc();
            Thread.sleep(20);
            for (ByteBuffer buffer : kept) {
                assertEquals(ByteBuffer.wrap(content, 7, content.length - 7), buffer);
                assertThrows(ReadOnlyBufferException.class, () -> buffer.put(0, (byte) 1));
            }
        }
    }

    @Test
    void closeDuringReadsOnlyThrows() throws Exception {
        byte[] content = Places.noise(1 << 20);
        Path path = Files.write(Places.directoryIn("/").resolve("file"), content);
        for (int round = 0; round < 20; round++) {
            MappedFile mapped = Citius.map(path);
            Thread closer = new Thread(() -> {
                mapped.close();
                System.gc();
            });
            closer.start();
            byte[] read = new byte[content.length];
            assertThrows(IllegalStateException.class, () -> {
                while (true) {
                    mapped.get(0, read, 0, read.length);
                    assertArrayEquals(content, read);
                    Thread.sleep(0);
                }
            });
            closer.join();
        }
    }

    @Test
    void fileOfMoreThanTwoGibibytesIsMapped() throws Exception {
        byte[] end = Places.noise(100);
        try (OwnCluster cluster = new OwnCluster("2560MiB"); MappedFile mapped = Citius.map(cluster.sparse("large", (2L << 30) + 40, end))) {
            byte[] read = new byte[end.length];
            mapped.get(mapped.size() - read.length, read, 0, read.length);
            assertArrayEquals(end, read);
            assertEquals(end[99], mapped.get(mapped.size() - 1));
            assertEquals(List.of(1 << 30, 1 << 30, 40), mapped.buffers().stream().map(ByteBuffer::remaining).toList());
            assertThrows(IndexOutOfBoundsException.class, () -> mapped.get(mapped.size() - 1, read, 0, 2));
            assertThrows(IndexOutOfBoundsException.class, () -> mapped.get(-1));
        }
    }

    @Test
    void garbageMakesRoomAndTooLargeAFileIsCopiedOrRefused() throws Exception {
        try (OwnCluster cluster = new OwnCluster("512MiB")) {
            for (int i = 1; i <= 4; i++) {
                try (MappedFile mapped = Citius.map(cluster.sparse("file-" + i, 420 << 20, new byte[] {(byte) i}))) {
                    assertEquals(i, mapped.get(mapped.size() - 1));
                }
            }
            Path large = cluster.sparse("large", 600 << 20, new byte[] {9});
            assertTrue(assertThrows(FileSystemException.class, () -> Citius.map(large)).getMessage().contains("--memory"));
            try (FileChannel channel = FileChannel.open(large)) {
                assertEquals(9, channel.map(FileChannel.MapMode.READ_ONLY, 500 << 20, 100 << 20).get((100 << 20) - 1));
            }
        }
    }

    @Test
    void emptyFileIsMapped() throws IOException {
        try (MappedFile mapped = Citius.map(Files.createFile(Places.directoryIn("/").resolve("empty")))) {
            assertEquals(List.of(ByteBuffer.allocate(0)), mapped.buffers());
        }
    }

    /** See tests/shared.c. It is linked with libcitius, and gets the copy that the jar has loaded. */
    private static native long lastBytesInC(long client, long file, long mapping);

    @Test
    @SuppressWarnings("restricted")
    void cUsesTheHandlesOfJava() throws IOException {
        Path path = Files.write(Path.of(URI.create("citius:///shared-with-c")), new byte[] {1, 2, 3});
        Client client = Citius.client(path);
        System.load(Path.of("libshared.so").toAbsolutePath().toString());
        try (ReadableFile file = client.open(path.toString()); MappedFile mapped = file.map()) {
            assertEquals(333, lastBytesInC(client.pointer(), file.pointer(), mapped.pointer()));
        }
    }
}
