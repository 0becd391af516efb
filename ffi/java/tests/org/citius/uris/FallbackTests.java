package org.citius.uris;

import static org.citius.uris.RouteTests.read;
import static org.citius.uris.RouteTests.write;
import static org.junit.jupiter.api.Assertions.assertArrayEquals;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.FileNotFoundException;
import java.io.IOException;
import java.io.OutputStream;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Random;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FSDataInputStream;
import org.apache.hadoop.fs.FileRange;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.statistics.IOStatisticsSupport;
import org.apache.hadoop.security.AccessControlException;
import org.citius.hadoop.CitiusFileSystem;
import org.citius.stores.Mount;
import org.citius.tap.Tap;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.function.Executable;
import org.junit.jupiter.api.io.TempDir;

/**
 * A job reads from the bucket while Citius is away. Each test has a master and a worker of its own. Calls may take an hour unless
 * a test expects them to fail, so one that waits for its time limit fails its test.
 */
@Timeout(value = 180, threadMode = Timeout.ThreadMode.SEPARATE_THREAD)
final class FallbackTests {
    private static final int MIB = 1 << 20;

    private final Mount lake = new Mount("/lake");
    private final Configuration conf = Mount.withS3a(new Configuration());
    private final List<Process> processes = new ArrayList<>();
    private final byte[] content = new byte[4 * MIB];
    @TempDir
    private java.nio.file.Path folder;
    private String address;
    private Process master;
    private Process worker;
    private FileSystem fs;

    @BeforeEach
    void start() throws Exception {
        try (ServerSocket free = new ServerSocket(0, 0, InetAddress.getLoopbackAddress())) {
            address = "127.0.0.1:" + free.getLocalPort();
        }
        new Random(1).nextBytes(content);
        lake.write("a", "inner/b");
        store("large", content);
        startCluster();
        // Without a cache nothing is mapped or read ahead, so each read needs the worker.
        List<String> words = new ArrayList<>(List.of("mount", "add", "/lake", lake.direct.toString().replace("s3a:", "s3:")));
        words.addAll(List.of((System.getenv("S3_OPTIONS") + " --option=read_type=no-cache").split(" ")));
        citius(words.toArray(new String[0]));
        conf.set("fs.s3a.impl", CitiusFileSystem.class.getName());
        conf.set("fs.citius.master", address);
        conf.set("fs.citius.token.file", folder + "/master/token");
        conf.set("fs.citius.timeout", "1h");
        conf.set("fs.citius.fallback.to.store", "true");
    }

    @AfterEach
    void stop() throws IOException {
        kill(processes.toArray(new Process[0]));
        if (fs != null) {
            fs.close();
        }
    }

    private void startCluster() throws Exception {
        master = serve("master", "master", "--listen=" + address, "--http-listen=127.0.0.1:0");
        worker = startWorker("worker");
    }

    private Process startWorker(String home) throws Exception {
        return serve("worker", home, "--master=" + address, "--token-file=" + folder + "/master/token", "--data-listen=127.0.0.1:0",
                "--memory=128MiB", "--shards=1", "--keep-memory=0");
    }

    private Process serve(String role, String home, String... flags) throws Exception {
        java.nio.file.Path ready = folder.resolve(home + "/endpoint");
        Files.deleteIfExists(ready);
        ProcessBuilder command = new ProcessBuilder("citius", role, "--home=" + ready.getParent()).inheritIO();
        command.command().addAll(List.of(flags));
        Process process = command.start();
        processes.add(process);
        while (!Files.exists(ready)) {
            assertTrue(process.isAlive());
            Thread.sleep(20);
        }
        return process;
    }

    private String citius(String... words) throws Exception {
        ProcessBuilder command = new ProcessBuilder("citius", "--home=" + folder + "/master").redirectError(ProcessBuilder.Redirect.INHERIT);
        command.command().addAll(List.of(words));
        Process process = command.start();
        String printed = new String(process.getInputStream().readAllBytes(), StandardCharsets.UTF_8);
        assertEquals(0, process.waitFor());
        return printed;
    }

    private static void kill(Process... servers) {
        Arrays.stream(servers).forEach(server -> server.destroyForcibly().onExit().join());
    }

    private static void signal(String name, Process... servers) throws Exception {
        for (Process server : servers) {
            assertEquals(0, new ProcessBuilder("sh", "-c", "kill -" + name + " " + server.pid()).start().waitFor());
        }
    }

    private void store(String name, byte[] bytes) throws IOException {
        try (OutputStream out = lake.store().create(at(name))) {
            out.write(bytes);
        }
    }

    private Path at(String name) {
        return new Path(lake.direct, name);
    }

    private void startJob() throws IOException {
        fs = FileSystem.newInstance(lake.direct.toUri(), conf);
    }

    private long counter(String name) {
        return IOStatisticsSupport.retrieveIOStatistics(fs).counters().get("citius_" + name);
    }

    /** Repeats a read until Citius serves it. */
    private void awaitCitius(Executable read) throws Throwable {
        for (long before = -1; before != counter("fallback_calls"); Thread.sleep(50)) {
            before = counter("fallback_calls");
            read.execute();
        }
    }

    private FSDataInputStream openAndReadStart() throws Throwable {
        List<FSDataInputStream> opened = new ArrayList<>();
        awaitCitius(() -> opened.add(0, fs.open(at("large"))));
        assertNextMib(opened.get(0));
        return opened.get(0);
    }

    private void assertNextMib(FSDataInputStream in) throws IOException {
        int start = (int) in.getPos();
        assertArrayEquals(Arrays.copyOfRange(content, start, start + MIB), in.readNBytes(MIB));
    }

    private void assertAllIsRead() throws Exception {
        assertEquals("a", read(fs, at("a")));
        assertEquals(content.length, fs.getFileStatus(at("large")).getLen());
        assertFalse(fs.exists(at("missing")));
        assertEquals(3, fs.listStatus(lake.direct).length);
        assertEquals(at("inner/b"), fs.listFiles(at("inner"), true).next().getPath());
        assertEquals(1, fs.listLocatedStatus(at("inner")).next().getBlockLocations().length);
        try (FSDataInputStream in = fs.openFile(at("a")).build().get()) {
            assertEquals('a', in.read());
        }
    }

    private static void assertFails(String reason, Executable call) {
        String message = assertThrows(IOException.class, call).getMessage();
        assertTrue(message.contains(reason), message);
    }

    /** This job may not go to the store by itself. */
    @Test
    void withoutMastersWorkersServeAMountWithFallback() throws Throwable {
        citius("mount", "set", "/lake", "--option=fallback=true");
        conf.set("fs.citius.fallback.to.store", "false");
        startJob();
        assertAllIsRead();
        signal("STOP", master);
        assertAllIsRead();
        kill(master);
        assertAllIsRead();
        fs.close();
        conf.set("fs.citius.timeout", "5s");
        startJob();
        assertAllIsRead();
        assertFails("no master answers", () -> fs.mkdirs(at("new")));
    }

    @Test
    void withoutOneWorkerTheOtherServesAll() throws Throwable {
        Process other = startWorker("other");
        conf.set("fs.citius.fallback.to.store", "false");
        startJob();
        signal("STOP", worker);
        assertAllIsRead();
        signal("CONT", worker);
        kill(other);
        assertAllIsRead();
    }

    /** Under the store's own URIs a job is as consistent as the store, and so needs it. */
    @Test
    void withoutTheBucketPinnedFilesAreReadUnderTheirPathsInCitius() throws Throwable {
        Tap tap = new Tap();
        List<String> words = new ArrayList<>(List.of("mount", "add", "/pinned", at("inner").toString().replace("s3a:", "s3:")));
        words.addAll(List.of("--sync-interval=1s", "--option=stale_if_error=1d"));
        words.addAll(tap.mountOptions(false));
        citius(words.toArray(new String[0]));
        citius("pin", "/pinned");
        conf.set("fs.citius.timeout", "8s");
        Path pinned = new Path("citius:///pinned");
        fs = FileSystem.newInstance(pinned.toUri(), conf);
        Executable readAll = () -> assertEquals("inner/b", read(fs, fs.listStatus(pinned)[0].getPath()));
        readAll.execute();
        tap.cut();
        while (!citius("cluster").contains("is away")) {
            readAll.execute();
        }
        readAll.execute();
        assertFalse(assertThrows(IOException.class, () -> fs.open(new Path(pinned, "missing"))) instanceof FileNotFoundException);
    }

    @Test
    void readsGoOnWhileCitiusIsDeadAndReturnToIt() throws Throwable {
        startJob();
        FSDataInputStream in = openAndReadStart();
        kill(master, worker);
        assertNextMib(in);
        assertAllIsRead();
        assertTrue(counter("outages") > 0 && counter("fallback_calls") > 0);
        startCluster();
        awaitCitius(() -> in.readFully(0, new byte[1]));
        assertNextMib(in);
        awaitCitius(this::assertAllIsRead);
    }

    @Test
    void everyKindOfReadGoesOnWhileCitiusIsPaused() throws Throwable {
        startJob();
        FSDataInputStream in = openAndReadStart();
        signal("STOP", master, worker);
        assertAllIsRead();
        assertNextMib(in);
        ByteBuffer direct = ByteBuffer.allocateDirect(2 * MIB);
        in.readFully(MIB + 1, direct);
        assertEquals(ByteBuffer.wrap(content, MIB + 1, 2 * MIB), direct.flip());
        FileRange range = FileRange.createFileRange(3 * MIB, 100);
        in.readVectored(List.of(range), ByteBuffer::allocate);
        assertEquals(ByteBuffer.wrap(content, 3 * MIB, 100), range.getData().get());
        in.seek(content.length - 1);
        assertEquals(List.of(content[content.length - 1] & 0xff, -1), List.of(in.read(), in.read()));
        assertEquals(-1, in.read(content.length, new byte[1], 0, 1));
        signal("CONT", master, worker);
        awaitCitius(this::assertAllIsRead);
    }

    @Test
    void jobStartsWithoutCitiusButChangesNothing() throws Throwable {
        kill(master, worker);
        startJob();
        assertAllIsRead();
        assertFails(address, () -> write(fs, at("new"), ""));
        assertFails(address, () -> fs.mkdirs(at("new")));
        assertFails(address, () -> fs.rename(at("a"), at("new")));
        assertFails(address, () -> fs.delete(at("a"), false));
        assertTrue(lake.store().exists(at("a")) && !lake.store().exists(at("new")));
        startCluster();
        write(fs, at("new"), "written");
        awaitCitius(() -> assertEquals("written", read(fs, at("new"))));
    }

    @Test
    void jobStartsWhileCitiusIsPaused() throws Exception {
        signal("STOP", master, worker);
        conf.set("fs.citius.connect.timeout", "1h");
        startJob();
        assertAllIsRead();
    }

    @Test
    void withoutWorkersTheMasterStillDecidesWhoReads() throws Throwable {
        citius("chmod", "600", "/lake/inner/b");
        startJobOfUser();
        FSDataInputStream in = openAndReadStart();
        signal("STOP", worker);
        assertNextMib(in);
        assertEquals("a", read(fs, at("a")));
        assertThrows(AccessControlException.class, () -> read(fs, at("inner/b")));
    }

    /** A client takes a master that has begun to refuse its token for another server, and so for an absent master. */
    @Test
    void revokedTokenIsNoOutage() throws Throwable {
        conf.set("fs.citius.timeout", "3s");
        startJobOfUser();
        FSDataInputStream in = openAndReadStart();
        long calls = counter("fallback_calls");
        citius("user", "rm", "ada");
        for (int attempt = 0; attempt < 2; attempt++) {
            assertThrows(IOException.class, () -> read(fs, at("a")));
        }
        try {
            assertNextMib(in);
        } catch (IOException refused) {
            // A worker may serve an open file until its capability expires.
        }
        fs.close();
        startJob();
        assertThrows(AccessControlException.class, () -> read(fs, at("a")));
        assertEquals(calls, counter("fallback_calls"));
    }

    private void startJobOfUser() throws Exception {
        citius("user", "add", "ada");
        conf.set("fs.citius.token.file", Files.writeString(folder.resolve("ada"), citius("token", "add", "ada")).toString());
        startJob();
    }

    @Test
    void replacedFileIsNeverContinued() throws Throwable {
        conf.set("fs.citius.timeout", "3s");
        startJob();
        FSDataInputStream switchesLate = openAndReadStart();
        FSDataInputStream switchesEarly = openAndReadStart();
        kill(master, worker);
        assertNextMib(switchesEarly);
        store("large", new byte[content.length]);
        assertFails("was replaced there", () -> switchesLate.readNBytes(MIB));
        // A seek backwards makes S3A send a new request.
        assertFails("cannot serve the version", () -> switchesEarly.readFully(0, new byte[MIB]));
    }

    @Test
    void fileIsNotContinuedByAnOriginalThatChecksNoVersions() throws Throwable {
        conf.set("fs.citius.timeout", "3s");
        conf.set("fs.s3a.bucket.bucket.change.detection.mode", "none");
        startJob();
        FSDataInputStream in = openAndReadStart();
        kill(master, worker);
        assertFails("change detection", () -> in.readNBytes(MIB));
        assertEquals("a", read(fs, at("a")));
    }

    @Test
    void fileThatOnlyCitiusHasIsNotMixedWithTheStoredOne() throws Throwable {
        conf.set("fs.citius.timeout", "3s");
        citius("cp", "--force", "--write-type=must-cache", "file:" + Files.write(folder.resolve("new"), new byte[1000]), "/lake/a");
        startJob();
        List<FSDataInputStream> opened = new ArrayList<>();
        awaitCitius(() -> opened.add(0, fs.open(at("a"))));
        kill(master, worker);
        assertFails("had no ETag", () -> opened.get(0).read());
        assertEquals("a", read(fs, at("a")));
    }
}
