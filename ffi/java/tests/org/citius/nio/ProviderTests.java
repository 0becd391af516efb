package org.citius.nio;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNotNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.net.URI;
import java.nio.ByteBuffer;
import java.nio.channels.FileChannel;
import java.nio.channels.SeekableByteChannel;
import java.nio.file.AtomicMoveNotSupportedException;
import java.nio.file.ClosedFileSystemException;
import java.nio.file.FileSystems;
import java.nio.file.Files;
import java.nio.file.NoSuchFileException;
import java.nio.file.OpenOption;
import java.nio.file.Path;
import java.nio.file.StandardCopyOption;
import java.nio.file.StandardOpenOption;
import java.nio.file.attribute.PosixFilePermission;
import java.nio.file.attribute.PosixFilePermissions;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.stream.Stream;
import java.util.zip.ZipFile;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

/** What the random calls do not reach, and the examples of docs/libraries.md. */
@Timeout(300)
final class ProviderTests {
    /** Each runs in a JVM that has only the jar. */
    @Test
    void examplesOfTheGuideRun() throws Exception {
        Path guide = Path.of(System.getenv("JAVA_GUIDE"));
        String[] blocks = Files.readString(guide).split("\n```");
        List<String> expected = new ArrayList<>();
        List<String> printed = new ArrayList<>();
        for (int i = 1; i < blocks.length; i += 2) {
            if (blocks[i].startsWith("text\n")) {
                expected.add(blocks[i].substring("text\n".length()) + "\n");
            } else if (blocks[i].startsWith("java\n")) {
                String code = blocks[i].substring("java\n".length());
                String whole = code.contains(" main(") ? code : "import java.net.URI; import java.nio.*; import java.nio.file.*; import org.citius.*;"
                        + "class Example { public static void main(String[] arguments) throws Exception {" + code + "\n}}";
                Path source = Files.writeString(Files.createTempFile("Example", ".java"), whole);
                printed.add(Places.run("java", "--source", "11", "-cp", "citius.jar", source.toString()));
            }
        }
        assertEquals(4, printed.size());
        assertEquals(expected, printed);
    }

    @Test
    void mavenHasBuiltSourcesAndJavadoc() throws IOException {
        for (String[] part : new String[][] {{"sources", "org/citius/Citius.java"}, {"javadoc", "org/citius/Citius.html"}}) {
            try (ZipFile jar = new ZipFile("../citius-" + part[0] + ".jar")) {
                assertNotNull(jar.getEntry(part[1]), part[1]);
            }
        }
    }

    @Test
    void deletingATreeDoesNotFollowItsLinks() throws IOException {
        Path top = Places.directoryIn("/");
        Path kept = Files.write(Files.createDirectory(top.resolve("kept")).resolve("file"), new byte[1]);
        Path stored = Path.of("root", Files.createDirectory(top.resolve("doomed")).toString());
        Files.createSymbolicLink(stored.resolve("link"), Path.of("../kept"));
        assertEquals("../kept", Files.readSymbolicLink(top.resolve("doomed/link")).toString());
        try (Stream<Path> paths = Files.walk(top.resolve("doomed"))) {
            for (Path path : paths.sorted(Comparator.reverseOrder()).toList()) {
                Files.delete(path);
            }
        }
        assertTrue(Files.exists(kept) && !Files.exists(stored));
    }

    @Test
    void privateFileStaysPrivateWhenItIsWrittenAndMovedToAnotherMount() throws IOException {
        Set<PosixFilePermission> ownOnly = PosixFilePermissions.fromString("rw-------");
        Path first = Places.directoryIn("/bucket").resolve("secret");
        Set<OpenOption> options = Set.of(StandardOpenOption.CREATE_NEW, StandardOpenOption.WRITE);
        try (SeekableByteChannel channel = Files.newByteChannel(first, options, PosixFilePermissions.asFileAttribute(ownOnly))) {
            channel.write(ByteBuffer.wrap(new byte[] {5}));
        }
        Path second = Places.directoryIn("/").resolve("secret");
        assertThrows(AtomicMoveNotSupportedException.class, () -> Files.move(first, second, StandardCopyOption.ATOMIC_MOVE));
        Files.move(first, second);
        assertEquals(ownOnly, Files.getPosixFilePermissions(second));
        assertTrue(Files.notExists(first) && Files.size(second) == 1);
    }

    @Test
    void moveOntoAnotherNameOfTheSameFileLosesNothing() throws Exception {
        String other = "citius://" + Files.readString(Path.of(System.getenv("CITIUS_HOME"), "endpoint")).trim();
        for (String[] store : new String[][] {{"/", Path.of("root").toAbsolutePath().toString()}, {"/bucket", "s3://bucket/nio"}}) {
            Path path = Files.write(Places.directoryIn(store[0]).resolve("file"), new byte[3]);
            String alias = "/alias-" + path.getParent().getFileName();
            String options = store[0].equals("/") ? "" : System.getenv("S3_OPTIONS");
            Places.run("sh", "-c", "citius -q mount add " + alias + " " + store[1] + "/" + path.getParent().getFileName() + " " + options);
            for (Path same : List.of(Path.of(URI.create(other + path)), path.resolve(alias + "/file"))) {
                Files.move(path, same, StandardCopyOption.REPLACE_EXISTING);
                try (Stream<Path> entries = Files.list(same.getParent())) {
                    assertEquals(List.of(same), entries.toList());
                }
                Places.run("citius", "-q", "free", same.toString());
                assertEquals(3, Files.readAllBytes(same).length);
            }
        }
    }

    @Test
    void synchronousChannelPublishesEachChange() throws IOException {
        for (OpenOption option : List.of(StandardOpenOption.SYNC, StandardOpenOption.DSYNC)) {
            Path path = Places.directoryIn("/").resolve("file");
            try (FileChannel channel = FileChannel.open(path, StandardOpenOption.CREATE, StandardOpenOption.WRITE, option)) {
                channel.write(ByteBuffer.allocate(2));
                assertEquals(2, Files.size(path));
                channel.truncate(1);
                assertEquals(1, Files.size(path));
            }
        }
    }

    /** The program that {@link #programThatLosesUnclosedBytesFails} runs. */
    static final class Forgetful {
        public static void main(String[] arguments) throws IOException {
            Path path = Path.of(URI.create(arguments[0]));
            FileChannel channel = FileChannel.open(path, StandardOpenOption.CREATE, StandardOpenOption.APPEND);
            channel.write(ByteBuffer.allocate(1));
            if (arguments[1].equals("force")) {
                channel.force(false);
            }
        }
    }

    @Test
    void programThatLosesUnclosedBytesFails() throws Exception {
        Path path = Places.directoryIn("/").resolve("file");
        for (String end : List.of("force", "nothing")) {
            Process program = new ProcessBuilder("java", "-cp", System.getProperty("java.class.path"), Forgetful.class.getName(),
                    path.toUri().toString(), end).redirectErrorStream(true).start();
            String printed = new String(program.getInputStream().readAllBytes());
            assertEquals(end.equals("force") ? 0 : 1, program.waitFor(), printed);
            assertEquals(end.equals("nothing"), printed.contains("did not close"), printed);
            assertEquals(1, Files.size(path));
        }
    }

    @Test
    void forceShowsChangesAndAClosedFileSystemRefusesCalls() throws IOException {
        Path path = Places.directoryIn("/").resolve("file");
        try (FileChannel channel = FileChannel.open(path, StandardOpenOption.CREATE, StandardOpenOption.WRITE)) {
            channel.write(ByteBuffer.allocate(2), 5);
            channel.force(false);
            assertEquals(7, Files.size(path));
        }
        path.getFileSystem().close();
        assertThrows(ClosedFileSystemException.class, () -> Files.size(path));
        assertEquals(7, Files.size(Path.of(path.toUri())));
    }

    @Test
    void unreachableClusterIsNoMissingFile() {
        IOException error = assertThrows(IOException.class,
                () -> FileSystems.newFileSystem(URI.create("citius://127.0.0.1:9"), Map.of("fs.citius.token.file", "/no/token")));
        assertFalse(error instanceof NoSuchFileException, error.toString());
    }
}
