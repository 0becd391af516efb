package org.citius.flink;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNotEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Set;
import java.util.UUID;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.flink.api.common.JobID;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.functions.RichMapFunction;
import org.apache.flink.api.common.serialization.SimpleStringEncoder;
import org.apache.flink.api.common.state.ValueState;
import org.apache.flink.api.common.state.ValueStateDescriptor;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.connector.file.sink.FileSink;
import org.apache.flink.connector.file.src.FileSource;
import org.apache.flink.connector.file.src.reader.TextLineInputFormat;
import org.apache.flink.core.fs.FileStatus;
import org.apache.flink.core.fs.FileSystem;
import org.apache.flink.core.fs.Path;
import org.apache.flink.runtime.minicluster.MiniCluster;
import org.apache.flink.runtime.minicluster.MiniClusterConfiguration;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.flink.streaming.api.functions.sink.filesystem.bucketassigners.BasePathBucketAssigner;
import org.apache.flink.streaming.api.functions.sink.filesystem.rollingpolicies.OnCheckpointRollingPolicy;
import org.citius.tap.Tap;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

/** Flink under the URIs of a bucket. Its own plugin for S3 is installed too, and serves the jobs without Citius. */
@Timeout(300)
final class BucketTests {
    // The tasks run in this process.
    private static final Set<String> SEEN = ConcurrentHashMap.newKeySet();

    private final Path lake = new Path(System.getenv("STORE") + "/" + UUID.randomUUID());
    private final Path outside = lake.suffix("-outside");
    private Tap tap;

    @BeforeEach
    void mount() throws Exception {
        tap = new Tap();
        mount("/bucket", lake);
    }

    private void mount(String mountPoint, Path uri, String... flags) throws Exception {
        List<String> words = new ArrayList<>(List.of("add", mountPoint, uri.toString()));
        words.addAll(tap.mountOptions(false));
        words.addAll(List.of(flags));
        citiusMount(words);
    }

    private static void citiusMount(List<String> words) throws Exception {
        ProcessBuilder command = new ProcessBuilder("citius", "mount").inheritIO();
        command.command().addAll(words);
        assertEquals(0, command.start().waitFor());
    }

    @AfterEach
    void unmount() throws Exception {
        Installation.load(Installation.SETTINGS);
        citiusMount(List.of("rm", "/bucket"));
    }

    /** Loads the plugins anew, as a new process would. */
    private static Configuration use(boolean isWithCitius) {
        Configuration settings = JobTests.settings();
        if (!isWithCitius) {
            settings.removeKey("fs.citius.schemes");
        }
        settings.setString("s3.endpoint", System.getenv("S3_ENDPOINT"));
        settings.setString("s3.path.style.access", "true");
        settings.setString("s3.access-key", "key");
        settings.setString("s3.secret-key", "secret");
        Installation.load(settings);
        return settings;
    }

    @Test
    void onlyReadsGoToTheBucketWithoutCitius() throws Exception {
        Configuration settings = use(false);
        Path file = new Path(lake, "file");
        Installation.write(file, "content");
        settings.setString("fs.citius.schemes", "s3");
        settings.setString("fs.citius.fallback.to.store", "true");
        settings.setString("fs.citius.connect.timeout", "1h");
        settings.setString("fs.citius.timeout", "1h");
        try (ServerSocket silent = new ServerSocket(0, 0, InetAddress.getLoopbackAddress())) {
            settings.setString("fs.citius.master", "127.0.0.1:" + silent.getLocalPort());
            Installation.load(settings);
            assertEquals("content", Installation.read(file));
            assertEquals(7, lake.getFileSystem().listStatus(lake)[0].getLen());
        }
        assertThrows(IOException.class, () -> Installation.write(new Path(lake, "new"), ""));
        assertThrows(IOException.class, () -> lake.getFileSystem().createRecoverableWriter().open(new Path(lake, "sink")));
    }

    @Test
    void checkpointIsContinuedWithAndWithoutCitius() throws Exception {
        String first = runJob(false, 1, null);
        List<String> second = new ArrayList<>();
        List<String> written = tap.during("PUT", () -> second.add(runJob(true, 2, first)));
        assertTrue(written.stream().anyMatch(request -> request.endsWith("/_metadata")), written.toString());
        Installation.read(new Path(lake, "in/2"));
        assertEquals(List.of(), tap.during("GET", () -> assertEquals("2\n", Installation.read(new Path(lake, "in/2")))));
        String third = runJob(false, 3, second.get(0));

        List<String> rows = new ArrayList<>();
        for (FileStatus file : lake.getFileSystem().listStatus(new Path(lake, "out"))) {
            Installation.read(file.getPath()).lines().forEach(rows::add);
        }
        assertEquals(List.of("1,1", "2,3", "3,6"), rows.stream().sorted().toList());
        for (String checkpoint : List.of(second.get(0), third)) {
            assertTrue(checkpoint.startsWith(lake.toString()), checkpoint);
            for (FileStatus file : lake.getFileSystem().listStatus(new Path(checkpoint))) {
                assertFalse(Installation.read(file.getPath()).contains("citius:"), file.getPath().toString());
            }
        }
    }

    /** Adds a number to the input, and runs the job until a checkpoint has its output. Returns that checkpoint. */
    private String runJob(boolean isWithCitius, int number, String checkpoint) throws Exception {
        Configuration settings = use(isWithCitius);
        settings.setString("execution.checkpointing.interval", "1 h");
        settings.setString("execution.checkpointing.dir", lake + "/checkpoints");
        settings.setString("execution.checkpointing.externalized-checkpoint-retention", "RETAIN_ON_CANCELLATION");
        if (checkpoint != null) {
            settings.setString("execution.state-recovery.path", checkpoint);
        }
        Installation.write(new Path(lake, "in/" + number), number + "\n");
        StreamExecutionEnvironment environment = new StreamExecutionEnvironment(settings).setParallelism(1);
        FileSource<String> source = FileSource.forRecordStreamFormat(new TextLineInputFormat(), new Path(lake, "in"))
                .monitorContinuously(Duration.ofMillis(200)).build();
        environment.fromSource(source, WatermarkStrategy.noWatermarks(), "files").keyBy(line -> 0).map(new AddSum())
                .sinkTo(FileSink.forRowFormat(new Path(lake, "out"), new SimpleStringEncoder<String>())
                        .withBucketAssigner(new BasePathBucketAssigner<>()).withRollingPolicy(OnCheckpointRollingPolicy.build()).build());
        MiniCluster cluster = new MiniCluster(
                new MiniClusterConfiguration.Builder().setConfiguration(settings).setCommonBindAddress("127.0.0.1").build());
        try {
            cluster.start();
            JobID job = cluster.submitJob(environment.getStreamGraph().getJobGraph()).get().getJobID();
            var result = cluster.requestJobResult(job);
            String taken = null;
            while (taken == null || !lake.getFileSystem().exists(new Path(lake, "out"))
                    || lake.getFileSystem().listStatus(new Path(lake, "out")).length < number) {
                if (result.isDone()) {
                    throw new AssertionError("the job has ended", result.get().getSerializedThrowable().orElse(null));
                }
                if (taken == null && SEEN.contains(String.valueOf(number)) && JobTests.areAllTasksRunning(cluster, job)) {
                    taken = cluster.triggerCheckpoint(job).get();
                }
                Thread.sleep(50);
            }
            return taken;
        } finally {
            cluster.close();
        }
    }

    @Test
    void onlyMountedPathsGoThroughCitius() throws Exception {
        use(true);
        FileSystem fs = lake.getFileSystem();
        Path file = new Path(lake.toString().replace("s3:", "s3a:"), "file");
        assertNotEquals(List.of(), tap.during("PUT", () -> Installation.write(file, "mounted")));
        assertEquals(file, file.getFileSystem().listStatus(file.getParent())[0].getPath());
        assertEquals(List.of(), tap.during("PUT", () -> Installation.write(outside, "direct")));
        assertEquals("direct", Installation.read(outside));
        assertTrue(assertThrows(IOException.class, () -> fs.rename(outside, new Path(lake, "moved"))).getMessage().contains("edge"));
    }

    @Test
    void sinkIsRefusedByAReadOnlyMount() throws Exception {
        use(true);
        Installation.write(new Path(outside, "file"), "");
        mount("/read-only", outside, "--read-only");
        try {
            var writer = lake.getFileSystem().createRecoverableWriter();
            assertTrue(assertThrows(IOException.class, () -> writer.open(new Path(outside, "part"))).getMessage().contains("read-only"));
        } finally {
            citiusMount(List.of("rm", "/read-only"));
        }
    }

    /** The sum of all numbers so far is keyed state. */
    private static final class AddSum extends RichMapFunction<String, String> {
        private static final long serialVersionUID = 1;

        @Override
        public String map(String line) throws IOException {
            ValueState<Long> sum = getRuntimeContext().getState(new ValueStateDescriptor<>("sum", Long.class));
            sum.update(Long.parseLong(line) + (sum.value() == null ? 0 : sum.value()));
            SEEN.add(line);
            return line + "," + sum.value();
        }
    }
}
