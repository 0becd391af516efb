package org.citius.uris;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNotEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.FileNotFoundException;
import java.io.IOException;
import java.io.InputStream;
import java.io.OutputStream;
import java.net.URI;
import java.nio.charset.StandardCharsets;
import java.util.Arrays;
import java.util.List;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FSDataOutputStream;
import org.apache.hadoop.fs.FileContext;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Options.Rename;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.permission.FsPermission;
import org.citius.hadoop.CitiusFileSystem;
import org.citius.hadoop.CitiusFs;
import org.citius.stores.Mount;
import org.citius.tap.Tap;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;

/** Which paths of a bucket go through Citius, and what happens at the edges of mounts. A prefix of the bucket is mounted. */
final class RouteTests {
    private final Mount lake = new Mount("/some/where");
    private final Path outside = lake.direct.suffix("-outside");
    private final Configuration conf = Mount.withS3a(new Configuration());
    private Tap tap;
    private FileSystem fs;

    @BeforeEach
    void mount() throws IOException {
        tap = lake.tap();
        lake.write("a", "inner/b");
        lake.add();
        conf.set("fs.s3a.impl", CitiusFileSystem.class.getName());
        fs = FileSystem.newInstance(lake.direct.toUri(), conf);
    }

    @AfterEach
    void unmount() throws IOException {
        fs.close();
        lake.close();
    }

    private Path at(String name) {
        return new Path(lake.direct, name);
    }

    static String read(FileSystem fs, Path path) throws IOException {
        try (InputStream in = fs.open(path)) {
            return new String(in.readAllBytes(), StandardCharsets.UTF_8);
        }
    }

    static void write(FileSystem fs, Path path, String text) throws IOException {
        try (OutputStream out = fs.create(path)) {
            out.write(text.getBytes(StandardCharsets.UTF_8));
        }
    }

    private static List<Path> list(FileSystem fs, Path directory) throws IOException {
        return Arrays.stream(fs.listStatus(directory)).map(status -> status.getPath()).toList();
    }

    private static void assertRefused(String reason, Executable call) {
        String message = assertThrows(IOException.class, call).getMessage();
        assertTrue(message.contains(reason), message);
    }

    @Test
    void pathsKeepTheSchemeOfTheCaller() throws Exception {
        conf.set("fs.s3.impl", CitiusFileSystem.class.getName());
        Path directory = new Path(lake.direct.toString().replace("s3a:", "s3:"));
        try (FileSystem s3 = FileSystem.newInstance(directory.toUri(), conf)) {
            assertEquals(URI.create("s3://bucket"), s3.getUri());
            assertEquals(List.of(new Path(directory, "a"), new Path(directory, "inner")), list(s3, directory));
            assertEquals(new Path(directory, "inner/b"), s3.listFiles(new Path(directory, "inner"), true).next().getPath());
            assertNotEquals(List.of(), tap.during("GET", () -> assertEquals("a", read(s3, new Path(directory, "a")))));
            write(fs, outside, "direct");
            Path other = new Path(outside.toString().replace("s3a:", "s3:"));
            assertEquals(other, s3.getFileStatus(other).getPath());
        }
    }

    @Test
    void changesOfOtherProgramsShowAtOnce() throws IOException {
        assertEquals("a", read(fs, at("a")));
        assertEquals(2, list(fs, lake.direct).size());
        assertFalse(fs.exists(at("new")));
        write(lake.store(), at("a"), "replaced");
        lake.write("new");
        assertEquals("replaced", read(fs, at("a")));
        assertEquals(3, fs.getFileStatus(at("new")).getLen());
        lake.store().delete(at("a"), false);
        assertEquals(List.of(at("inner"), at("new")), list(fs, lake.direct));
        assertThrows(FileNotFoundException.class, () -> fs.open(at("a")));
    }

    @Test
    void filesThatNeverChangeAreNotAskedForAgain() throws Exception {
        lake.write("part.parquet");
        conf.set("fs.citius.immutable", "*.avro,*.parquet");
        try (FileSystem job = FileSystem.newInstance(lake.direct.toUri(), conf)) {
            for (String name : List.of("part.parquet", "a")) {
                read(job, at(name));
                List<String> asked = tap.during("HEAD", () -> assertEquals(name, read(job, at(name))));
                assertEquals(name.equals("a"), !asked.isEmpty(), name + ": " + asked);
            }
        }
    }

    @Test
    void locationsOfListedFilesCostNoRequests() throws Exception {
        assertEquals(List.of(), tap.during("HEAD", () -> {
            assertEquals(1, fs.listLocatedStatus(at("inner")).next().getBlockLocations().length);
        }).stream().filter(request -> request.endsWith("/b")).toList());
    }

    /** Parquet calls hflush in every close. The long file has left the buffers of the stream and of the client by then. */
    @Test
    void fileThatIsClosedRightAfterHflushIsUploadedOnce() throws Exception {
        // A mount sends its first small upload twice, to learn whether the server honours conditions.
        write(fs, at("first"), "first");
        for (int length : new int[] {1, 3 << 20}) {
            Path path = at(length + ".parquet");
            List<String> uploads = tap.during("PUT", () -> {
                try (FSDataOutputStream out = fs.create(path)) {
                    out.write(new byte[length]);
                    out.hflush();
                }
            });
            assertEquals(List.of("PUT /bucket" + path.toUri().getPath()), uploads);
            assertEquals(length, lake.store().getFileStatus(path).getLen());
        }
    }

    @Test
    void closeWaitsForTheBucketWhateverTheSettings() throws IOException {
        conf.set("fs.citius.write.type", "must-cache");
        conf.set("fs.citius.upload.at.commit", "true");
        try (FileSystem job = FileSystem.newInstance(lake.direct.toUri(), conf)) {
            write(job, at("_temporary/part"), "rows");
            assertEquals("rows", read(lake.store(), at("_temporary/part")));
        }
    }

    @Test
    void bucketGetsNoModes() throws IOException {
        conf.set("fs.permissions.umask-mode", "077");
        try (FileSystem job = FileSystem.newInstance(lake.direct.toUri(), conf)) {
            job.mkdirs(at("private"), new FsPermission("700"));
            FileSystem.create(job, at("private/file"), new FsPermission("600")).close();
            assertEquals(new FsPermission("777"), job.getFileStatus(at("private")).getPermission());
            assertEquals(new FsPermission("666"), job.getFileStatus(at("private/file")).getPermission());
        }
    }

    @Test
    void mountsComeAndGo() throws Exception {
        lake.close();
        assertEquals(List.of(), tap.during("PUT", () -> write(fs, at("direct"), "1")));
        assertEquals("1", read(lake.store(), at("direct")));
        lake.add();
        assertNotEquals(List.of(), tap.during("PUT", () -> write(fs, at("mounted"), "2")));
        assertEquals("2", read(lake.store(), at("mounted")));
    }

    @Test
    void longestPrefixWinsAndItsRefusalStands() throws IOException {
        try (Mount inner = new Mount("/elsewhere", lake, "inner")) {
            inner.add("--read-only");
            assertEquals("inner/b", read(fs, at("inner/b")));
            assertEquals(List.of(at("a"), at("inner")), list(fs, lake.direct));
            assertRefused("read-only", () -> write(fs, at("inner/new"), ""));
            assertRefused("read-only", () -> fs.delete(at("inner/b"), false));
            assertRefused("edge", () -> fs.rename(at("a"), at("inner")));
            assertRefused("begins or ends", () -> fs.delete(lake.direct, true));
            assertEquals(List.of(at("inner/b")), list(lake.store(), at("inner")));
        }
    }

    @Test
    void otherStoresInsideTheMountDoNotShow() throws IOException {
        try (Mount hiding = new Mount("/some/where/inner"); Mount beside = new Mount("/some/where/beside")) {
            hiding.write("foreign");
            hiding.add();
            beside.add();
            assertEquals(List.of(at("a"), at("inner")), list(fs, lake.direct));
            assertEquals(List.of(at("inner/b")), list(fs, at("inner")));
            assertFalse(fs.exists(at("beside")));
            write(fs, at("beside/new"), "mine");
            assertEquals("mine", read(lake.store(), at("beside/new")));
        }
    }

    /** The second lookup of each kind first tries the route of the first. */
    @Test
    void lookupsNeverAnswerFromAStoreThatHasJustTakenThePath() throws Throwable {
        List<Executable> lookups = List.of(() -> assertEquals("inner/b", read(fs, at("inner/b"))),
                () -> assertEquals("inner/b".length(), fs.getFileStatus(at("inner/b")).getLen()),
                () -> assertEquals(List.of(at("inner/b")), list(fs, at("inner"))));
        for (Executable lookup : lookups) {
            try (Mount hiding = new Mount("/some/where/inner")) {
                hiding.write("b", "foreign");
                lookup.execute();
                hiding.add();
                lookup.execute();
            }
        }
    }

    @Test
    void renamesStayOnOneSideOfAnEdge() throws IOException {
        write(fs, outside, "direct");
        assertRefused("edge", () -> fs.rename(outside, at("moved")));
        assertRefused("edge", () -> fs.rename(outside, lake.direct));
        assertRefused("edge", () -> fs.rename(at("a"), outside.suffix("2")));
        assertRefused("edge", () -> fs.rename(lake.direct, outside.suffix("2")));
        assertTrue(fs.rename(outside, outside.suffix("2")));
        assertTrue(fs.rename(at("inner/b"), lake.direct));
        assertEquals("inner/b", read(lake.store(), at("b")));
    }

    @Test
    void directoryAboveAMountIsListedButNotMoved() throws IOException {
        Path above = lake.direct.getParent();
        assertTrue(list(fs, above).contains(lake.direct));
        assertRefused("begins or ends", () -> fs.delete(above, true));
        assertRefused("begins or ends", () -> fs.rename(above, above.suffix("2")));
        assertEquals("a", read(lake.store(), at("a")));
    }

    /** SeaweedFS refused the marker, and so a job with Citius could not make the directory that one without it had removed. */
    @Test
    void directoryThatS3aHasDeletedIsMadeAgain() throws IOException {
        fs.mkdirs(at("first"));
        lake.store().mkdirs(at("_temporary/0"));
        lake.write("_temporary/0/task/part");
        lake.store().delete(at("_temporary"), true);
        assertTrue(fs.mkdirs(at("_temporary/0")));
        assertTrue(lake.store().getFileStatus(at("_temporary/0")).isDirectory());
    }

    /** Spark deletes the directory of a table to overwrite it. */
    @Test
    void deleteEmptiesAMountPoint() throws IOException {
        assertRefused("not empty", () -> fs.delete(lake.direct, false));
        assertTrue(fs.delete(lake.direct, true));
        assertFalse(lake.store().exists(at("a")) || lake.store().exists(at("inner/b")));
    }

    @Test
    void unreachableClusterIsAnError() {
        conf.set("fs.citius.master", "127.0.0.1:1");
        conf.set("fs.citius.timeout", "200ms");
        assertRefused("127.0.0.1:1", () -> {
            try (FileSystem job = FileSystem.newInstance(lake.direct.toUri(), conf)) {
                job.exists(at("a"));
            }
        });
    }

    @Test
    void onlyPathsThatAreNotMountedNeedTheOriginal() throws IOException {
        conf.set("fs.citius.original.s3a", "org.example.Missing");
        try (FileSystem job = FileSystem.newInstance(lake.direct.toUri(), conf)) {
            assertEquals("a", read(job, at("a")));
            assertRefused("citius mount add", () -> job.exists(outside));
        }
    }

    @Test
    void fileContextHasTheSameRoutes() throws Exception {
        conf.set("fs.AbstractFileSystem.s3a.impl", CitiusFs.class.getName());
        FileContext context = FileContext.getFileContext(lake.direct.toUri(), conf);
        assertNotEquals(List.of(), tap.during("PUT", () -> context.rename(at("a"), at("inner/b"), Rename.OVERWRITE)));
        assertEquals(at("inner/b"), context.listStatus(at("inner")).next().getPath());
        write(fs, outside, "direct");
        context.rename(outside, outside.suffix("2"));
        assertRefused("edge", () -> context.rename(outside.suffix("2"), at("moved")));
    }
}
