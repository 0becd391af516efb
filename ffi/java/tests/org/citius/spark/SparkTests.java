package org.citius.spark;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.io.InputStream;
import java.nio.charset.StandardCharsets;
import java.util.List;
import java.util.UUID;
import java.util.stream.Collectors;
import org.apache.commons.lang3.exception.ExceptionUtils;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;
import org.apache.spark.sql.Dataset;
import org.apache.spark.sql.Row;
import org.apache.spark.sql.SparkSession;
import org.apache.spark.sql.streaming.StreamingQuery;
import org.apache.spark.sql.streaming.Trigger;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** Spark 3 and 4 with all files in Citius. The jar and its settings come from the command in docs/hadoop.md. */
final class SparkTests {
    private final String folder = System.getenv("CITIUS_URI") + "/spark/" + UUID.randomUUID();
    private SparkSession spark;
    private FileSystem fs;

    @BeforeEach
    void start() throws IOException {
        spark = builder().getOrCreate();
        fs = new Path(folder).getFileSystem(spark.sparkContext().hadoopConfiguration());
    }

    @AfterEach
    void stop() {
        spark.stop();
    }

    private SparkSession.Builder builder() {
        return SparkSession.builder().master("local[2]")
                .config("spark.sql.shuffle.partitions", "2")
                .config("spark.sql.warehouse.dir", folder + "/warehouse");
    }

    static void assertRows(String expected, Dataset<Row> rows) {
        assertEquals(expected, rows.collectAsList().stream().map(Row::toString).sorted().collect(Collectors.joining()));
    }

    @ParameterizedTest
    @ValueSource(strings = {"parquet", "orc"})
    void columnarFilesAreWrittenAndReadInSplits(String format) {
        spark.range(10).write().format(format).save(folder);
        spark.range(100_000).selectExpr("id", "md5(string(id)) AS hash").write().format(format).mode("overwrite")
                .option("parquet.block.size", 300_000).option("orc.stripe.size", 300_000).save(folder);
        spark.conf().set("spark.sql.files.maxPartitionBytes", "400k");
        Dataset<Row> table = spark.read().format(format).load(folder);
        assertRows("[100000,100000,4999950000]", table.selectExpr("count(*)", "count_if(hash = md5(string(id)))", "sum(id)"));
        assertRows("[77777]", table.where("id = 77777").select("id"));
    }

    @Test
    void sqlManagesTablesInTheWarehouse() throws Exception {
        spark.sql("CREATE TABLE sales USING parquet PARTITIONED BY (shop) AS SELECT id, id % 2 AS shop FROM range(10)");
        spark.sql("INSERT INTO sales VALUES (100, 2)");
        spark.sql("ALTER TABLE sales RENAME TO orders");
        spark.sql("ALTER TABLE orders DROP PARTITION (shop = 0)");
        assertRows("[1,25][2,100]", spark.sql("SELECT shop, sum(id) FROM orders GROUP BY shop"));
        assertEquals(2, fs.globStatus(new Path(folder, "warehouse/orders/shop=*")).length);
        spark.sql("DROP TABLE orders");
        assertEquals(0, fs.listStatus(new Path(folder, "warehouse")).length);
    }

    @Test
    void dynamicOverwriteReplacesOnlyItsPartitions() throws Exception {
        // Spark escapes the colon in the name of the directory.
        String partition = "concat('day: ', id % 10) AS day";
        spark.range(0, 3).selectExpr("id", partition).write().partitionBy("day").parquet(folder);
        spark.range(12, 14).selectExpr("id", partition).write().partitionBy("day").mode("overwrite")
                .option("partitionOverwriteMode", "dynamic").parquet(folder);
        assertRows("[0,day: 0][1,day: 1][12,day: 2][13,day: 3]", spark.read().parquet(folder));
        assertEquals(0, fs.globStatus(new Path(folder, ".spark-staging*")).length);
    }

    @Test
    void streamContinuesAtItsCheckpoint() throws Exception {
        addAndDeduplicate(0, 100);
        addAndDeduplicate(50, 150);
        stop();
        // As after a crash just before the commit: Spark must repeat the second batch.
        assertTrue(fs.delete(new Path(folder, "checkpoint/commits/1"), false));
        assertTrue(fs.delete(new Path(folder, "out/_spark_metadata/1"), false));
        start();
        addAndDeduplicate(0, 200);
        assertRows("[200,200]", spark.read().parquet(folder + "/out").selectExpr("count(*)", "count(DISTINCT id)"));
    }

    /** Under another form of its path, the output used to have no rows, and the stream went on with that form. */
    @Test
    void outputOfAStreamIsRefusedUnderAnotherFormOfItsPath() throws Exception {
        addAndDeduplicate(0, 10);
        spark.range(10, 20).write().mode("append").json(folder + "/in");
        String other = "citius://" + new Path(folder).toUri().getPath() + "/out";
        for (Executable use : List.<Executable>of(() -> spark.read().schema("id LONG").parquet(other).count(),
                () -> deduplicate(other))) {
            String trace = ExceptionUtils.getStackTrace(assertThrows(Exception.class, use));
            assertTrue(trace.contains("Use the path " + folder + "/out"), trace);
        }
        deduplicate(folder + "/out");
        assertEquals(20, spark.read().parquet(folder + "/out").count());
    }

    private void addAndDeduplicate(long start, long end) throws Exception {
        spark.range(start, end).write().mode("append").json(folder + "/in");
        deduplicate(folder + "/out");
    }

    private void deduplicate(String output) throws Exception {
        StreamingQuery query = spark.readStream().schema("id LONG").json(folder + "/in").dropDuplicates().writeStream()
                .option("checkpointLocation", folder + "/checkpoint").trigger(Trigger.AvailableNow()).start(output);
        assertTrue(query.awaitTermination(180_000));
    }

    @Test
    void eventLogIsComplete() throws Exception {
        fs.mkdirs(new Path(folder));
        stop();
        spark = builder().config("spark.eventLog.enabled", "true").config("spark.eventLog.dir", folder)
                .config("spark.eventLog.compress", "false").getOrCreate();
        assertEquals(10, spark.range(10).count());
        stop();
        StringBuilder events = new StringBuilder();
        for (var files = fs.listFiles(new Path(folder), true); files.hasNext();) {
            Path path = files.next().getPath();
            assertFalse(path.getName().endsWith(".inprogress"), path.toString());
            try (InputStream in = fs.open(path)) {
                events.append(new String(in.readAllBytes(), StandardCharsets.UTF_8));
            }
        }
        for (String event : List.of("ApplicationStart", "JobEnd", "ApplicationEnd")) {
            assertTrue(events.indexOf("SparkListener" + event) >= 0, event);
        }
    }
}
