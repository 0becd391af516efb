package org.citius.flink;

import static org.citius.flink.Installation.fs;
import static org.citius.flink.Installation.read;
import static org.citius.flink.Installation.write;
import static org.junit.jupiter.api.Assertions.assertArrayEquals;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.Collectors;
import java.util.stream.LongStream;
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
import org.apache.flink.core.execution.SavepointFormatType;
import org.apache.flink.core.fs.FileStatus;
import org.apache.flink.core.fs.Path;
import org.apache.flink.runtime.execution.ExecutionState;
import org.apache.flink.runtime.jobgraph.JobGraph;
import org.apache.flink.runtime.minicluster.MiniCluster;
import org.apache.flink.runtime.minicluster.MiniClusterConfiguration;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.flink.streaming.api.functions.sink.filesystem.RollingPolicy;
import org.apache.flink.streaming.api.functions.sink.filesystem.bucketassigners.BasePathBucketAssigner;
import org.apache.flink.streaming.api.functions.sink.filesystem.rollingpolicies.DefaultRollingPolicy;
import org.apache.flink.streaming.api.functions.sink.filesystem.rollingpolicies.OnCheckpointRollingPolicy;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

/**
 * A job with its source, sink and checkpoints in Citius fails once and restarts.
 *
 * <p>The test adds each input file and triggers each checkpoint itself, so the failure always comes after two checkpoints
 * with data. The job gives each record a serial number from keyed state, which shows that the state was restored.
 */
@Timeout(180)
final class JobTests {
    private static final int FILES = 3;
    private static final int RECORDS_PER_FILE = 20_000;
    private static final String FAILING_RECORD = "50000";
    private static final int KEYS = 10;
    private static final int PARALLELISM = 2;

    // The tasks run in this process.
    private static final AtomicBoolean HAS_FAILED = new AtomicBoolean();
    private static final AtomicInteger READS_OF_FIRST_RECORD = new AtomicInteger();
    private static final Set<Long> SERIALS = ConcurrentHashMap.newKeySet();

    private final Path input = Installation.newPath();
    private final Path output = Installation.newPath();

    @Test
    void filesThatSpanCheckpointsAreResumed() throws Exception {
        Duration never = Duration.ofDays(1);
        run(DefaultRollingPolicy.builder().withRolloverInterval(never).withInactivityInterval(never).build());
        assertEquals(PARALLELISM, fs().listStatus(output).length);
    }

    @Test
    void filesThatEndAtCheckpointsAreCommitted() throws Exception {
        run(OnCheckpointRollingPolicy.build());
        assertTrue(fs().listStatus(output).length >= FILES * PARALLELISM);
    }

    private void run(RollingPolicy<String, String> policy) throws Exception {
        HAS_FAILED.set(false);
        READS_OF_FIRST_RECORD.set(0);
        SERIALS.clear();
        fs().mkdirs(input);
        Configuration settings = settings();
        MiniCluster cluster = new MiniCluster(new MiniClusterConfiguration.Builder()
                .setConfiguration(settings).setCommonBindAddress("127.0.0.1").setNumSlotsPerTaskManager(PARALLELISM).build());
        try {
            cluster.start();
            JobID job = cluster.submitJob(job(settings, policy)).get().getJobID();
            var result = cluster.requestJobResult(job);
            for (int file = 0; file < FILES; file++) {
                long end = (file + 1L) * RECORDS_PER_FILE;
                write(new Path(input, "file-" + file),
                        LongStream.range(end - RECORDS_PER_FILE, end).mapToObj(n -> n + "\n").collect(Collectors.joining()));
                while (SERIALS.size() < end || !areAllTasksRunning(cluster, job)) {
                    if (result.isDone()) {
                        throw new AssertionError("the job has ended", result.get().getSerializedThrowable().orElse(null));
                    }
                    Thread.sleep(20);
                }
                assertInCitius(cluster.triggerCheckpoint(job).get());
            }
            assertInCitius(cluster.stopWithSavepoint(job, null, true, SavepointFormatType.CANONICAL).get());
            assertTrue(result.get().isSuccess());
        } finally {
            cluster.close();
        }
        assertTrue(HAS_FAILED.get());
        assertEquals(1, READS_OF_FIRST_RECORD.get(), "the job must continue at a checkpoint");
        assertEachRecordOnce();
    }

    static Configuration settings() {
        Configuration settings = new Configuration(Installation.SETTINGS);
        Map.of("rest.bind-address", "127.0.0.1",
                "rest.bind-port", "0",
                "jobmanager.bind-host", "127.0.0.1",
                "taskmanager.bind-host", "127.0.0.1",
                "restart-strategy.type", "fixed-delay",
                "restart-strategy.fixed-delay.attempts", "1",
                "restart-strategy.fixed-delay.delay", "0 s",
                // Otherwise Flink keeps small state in memory, and a restart reads no file.
                "execution.checkpointing.data-inline-threshold", "0",
                // A periodic checkpoint may come at any time, also while tasks fail or end.
                "execution.checkpointing.tolerable-failed-checkpoints", "10",
                "execution.checkpointing.num-retained", "10").forEach(settings::setString);
        return settings;
    }

    private JobGraph job(Configuration settings, RollingPolicy<String, String> policy) {
        StreamExecutionEnvironment environment = new StreamExecutionEnvironment(settings).setParallelism(PARALLELISM);
        FileSource<String> source = FileSource.forRecordStreamFormat(new TextLineInputFormat(), input)
                .monitorContinuously(Duration.ofMillis(100)).build();
        environment.fromSource(source, WatermarkStrategy.noWatermarks(), "files")
                .map(JobTests::parseOrFail)
                .keyBy(record -> record % KEYS)
                .map(new AddSerial())
                .sinkTo(FileSink.forRowFormat(output, new SimpleStringEncoder<String>())
                        .withBucketAssigner(new BasePathBucketAssigner<>()).withRollingPolicy(policy).build());
        return environment.getStreamGraph().getJobGraph();
    }

    private static Long parseOrFail(String line) {
        if (line.equals("0")) {
            READS_OF_FIRST_RECORD.incrementAndGet();
        }
        if (line.equals(FAILING_RECORD) && !HAS_FAILED.getAndSet(true)) {
            throw new IllegalStateException("the failure that the test intends");
        }
        return Long.valueOf(line);
    }

    /** Flink refuses a checkpoint before that. */
    static boolean areAllTasksRunning(MiniCluster cluster, JobID job) throws Exception {
        for (var task : cluster.getExecutionGraph(job).get().getAllExecutionVertices()) {
            if (task.getExecutionState() != ExecutionState.RUNNING) {
                return false;
            }
        }
        return true;
    }

    private static void assertInCitius(String checkpoint) throws IOException {
        assertTrue(checkpoint.startsWith("citius://") && fs().exists(new Path(checkpoint, "_metadata")), checkpoint);
    }

    private void assertEachRecordOnce() throws IOException {
        List<String> lines = new ArrayList<>();
        for (FileStatus file : fs().listStatus(output)) {
            if (!file.getPath().getName().startsWith(".")) {
                read(file.getPath()).lines().forEach(lines::add);
            }
        }
        for (int column : new int[] {0, 1}) {
            assertArrayEquals(LongStream.range(0, FILES * RECORDS_PER_FILE).toArray(),
                    lines.stream().mapToLong(line -> Long.parseLong(line.split(",")[column])).sorted().toArray());
        }
    }

    private static final class AddSerial extends RichMapFunction<Long, String> {
        private static final long serialVersionUID = 1;

        @Override
        public String map(Long record) throws IOException {
            ValueState<Long> last = getRuntimeContext().getState(new ValueStateDescriptor<>("last", Long.class));
            last.update(last.value() == null ? record % KEYS : last.value() + KEYS);
            SERIALS.add(last.value());
            return record + "," + last.value();
        }
    }
}
