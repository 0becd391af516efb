package org.citius.spark;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import org.apache.spark.sql.SparkSession;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;

/** The runner `spark`: a Parquet table is lost, and spark-submit makes it again. */
public final class LineageTests {
    private static final Path FOLDER = Path.of("").toAbsolutePath();
    private static final Path HOME = FOLDER.resolve("lineage-home");
    /** Without constant identity hash codes, the bytes of Parquet files differ from run to run. */
    private static final String SAME_BYTES = "JAVA_TOOL_OPTIONS=-XX:+UnlockExperimentalVMOptions -XX:hashCode=2";

    private Process server;

    /** The program that the worker submits. */
    public static void main(String[] arguments) {
        SparkSession spark = SparkSession.builder().getOrCreate();
        spark.range(0, 1000, 1, 2).selectExpr("id", "id * id AS square").write().parquet(arguments[0]);
        spark.stop();
    }

    private static ProcessBuilder citius(String... arguments) {
        List<String> words = new ArrayList<>(List.of("citius", "--home", HOME.toString()));
        words.addAll(List.of(arguments));
        return new ProcessBuilder(words).redirectErrorStream(true);
    }

    private static String run(String... arguments) throws Exception {
        Process process = citius(arguments).start();
        String output = new String(process.getInputStream().readAllBytes());
        assertEquals(0, process.waitFor(), output);
        return output;
    }

    private void start() throws Exception {
        String runner = String.join(" ", "spark=env", "LIBRARIES=" + System.getenv("LIBRARIES"),
                "SPARK_DIST_CLASSPATH=" + FOLDER.resolve("tests"), "JDK_JAVA_OPTIONS=-XX:TieredStopAtLevel=1",
                "spark-submit --master local --jars", FOLDER.resolve("citius.jar").toString(),
                "--conf spark.hadoop.fs.citius.impl=org.citius.hadoop.CitiusFileSystem");
        server = citius("local", "--listen=127.0.0.1:0", "--memory=256MiB", "--shards=1", "--keep-memory=0", "--runner", runner)
                .inheritIO().start();
        while (!Files.exists(HOME.resolve("endpoint"))) {
            assertTrue(server.isAlive());
            Thread.sleep(20);
        }
    }

    @AfterEach
    void kill() throws Exception {
        server.destroyForcibly().waitFor();
        Files.deleteIfExists(HOME.resolve("endpoint"));
    }

    @Test
    void lostTableIsRecomputedUnderItsOldNames() throws Exception {
        start();
        run("lineage", "create", "--runner=spark", "--output=/table", "--checkpoint-delay=1h", "--env", SAME_BYTES, "--",
                "--class", LineageTests.class.getName(), FOLDER.resolve("job.jar").toString(), "citius://{output}");
        String listing = run("ls", "-l", "/table");
        kill();
        start();
        assertTrue(run("lineage", "show", "/table").contains("3 files, 2 lost"));
        run("lineage", "recompute", "/table");
        assertEquals(listing, run("ls", "-l", "/table"));
    }
}
