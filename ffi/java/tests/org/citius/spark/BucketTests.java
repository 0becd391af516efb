package org.citius.spark;

import static org.citius.spark.SparkTests.assertRows;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTimeoutPreemptively;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.apache.hadoop.fs.FileStatus;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.PathFilter;
import org.apache.hadoop.fs.permission.FsPermission;
import org.apache.spark.sql.SparkSession;
import org.citius.stores.Mount;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** Spark on a mounted bucket, with a table that S3A has written. */
final class BucketTests {
    private static SparkSession spark;

    private final Mount lake = new Mount("/lake");
    private final String direct = lake.direct + "/table";
    private final String mounted = System.getenv("CITIUS_URI") + "/lake/table";

    @BeforeAll
    static void start() {
        spark = SparkSession.builder().master("local[2]").getOrCreate();
        Mount.withS3a(spark.sparkContext().hadoopConfiguration());
    }

    @AfterAll
    static void stop() {
        spark.stop();
    }

    @AfterEach
    void unmount() throws IOException {
        lake.close();
    }

    private void writeWithS3a() {
        spark.sql("SELECT * FROM VALUES (1, 11, 30), (2, 12, 1) AS t(value, month, day)").coalesce(1).write()
                .partitionBy("month", "day").mode("append").parquet(direct);
    }

    /** The markers of the S3 console, of EMR and the old S3N, and of s3fs. */
    @ParameterizedTest
    @ValueSource(strings = {"/", "_$folder$", ""})
    void tableWithDirectoryMarkersIsReadAsByS3a(String suffix) throws IOException {
        writeWithS3a();
        lake.putMarker("table" + suffix);
        lake.putMarker("table/month=12" + suffix);
        // S3A also lists a marker without a suffix as a file, which Spark tolerates only at the top of a table.
        if (!suffix.isEmpty()) {
            lake.putMarker("table/month=12/day=1" + suffix);
        }
        lake.add();
        for (String table : List.of(direct, mounted)) {
            assertRows("[1,11,30][2,12,1]", spark.read().parquet(table));
        }
    }

    @ParameterizedTest
    @ValueSource(strings = {"static", "dynamic"})
    void outputIsInTheBucketWhenTheCommitReturns(String overwriteMode) throws IOException {
        lake.add();
        spark.range(0, 4, 1, 2).selectExpr("id", "id % 2 AS shop").write().partitionBy("shop").mode("overwrite")
                .option("partitionOverwriteMode", overwriteMode).option("mapreduce.fileoutputcommitter.marksuccessfuljobs", false)
                .option("fs.citius.impl.disable.cache", true).option("fs.citius.upload.at.commit", true).parquet(mounted);
        // This is refused while a file is pending.
        lake.close();
        assertRows("[0,0][1,1][2,0][3,1]", spark.read().parquet(direct));
        lake.add();
    }

    @Test
    void jobLeavesTheSameKeysAsWithS3a() throws IOException {
        Mount plain = new Mount("/never-mounted");
        lake.add();
        for (String table : List.of(plain.direct + "/table", mounted)) {
            spark.range(0, 4, 1, 2).selectExpr("id", "id % 2 AS shop").write().partitionBy("shop").parquet(table);
        }
        // The removal of a mount first stores all that it still owes the bucket.
        lake.close();
        assertEquals(5, plain.keys().size());
        assertEquals(withoutJobIds(plain.keys()), withoutJobIds(lake.keys()));
        lake.add();
    }

    private static String withoutJobIds(List<String> keys) {
        return keys.toString().replaceAll("[0-9a-f]{8}-[0-9a-f-]{27}", "ID");
    }

    @Test
    void tableWithAttributesIsReadStraightFromTheBucket() throws IOException {
        writeWithS3a();
        lake.add();
        FileSystem citius = new Path(mounted).getFileSystem(spark.sparkContext().hadoopConfiguration());
        // SeaweedFS may still list the prefix that S3A has emptied.
        PathFilter isOfTable = path -> !path.getName().equals("_temporary");
        for (String directory : List.of("", "/month=12", "/month=12/day=1")) {
            for (FileStatus entry : citius.listStatus(new Path(mounted + directory), isOfTable)) {
                citius.setPermission(entry.getPath(), new FsPermission("700"));
            }
        }
        // A change of modes reaches the bucket within seconds.
        Path stored = new Path(lake.direct + "/.citius-attributes/table/month=12/day=1/.citius-attributes");
        assertTimeoutPreemptively(Duration.ofMinutes(1), () -> {
            while (!lake.store().exists(stored)) {
                Thread.sleep(100);
            }
        });
        assertRows("[1,11,30][2,12,1]", spark.read().parquet(direct));
        assertRows("[1][2]", spark.read().option("recursiveFileLookup", true).parquet(direct));
    }

    @Test
    void committerOfS3aIsRefusedBeforeAnOverwriteDeletes() throws IOException {
        writeWithS3a();
        lake.add();
        Map<String, String> options = Map.of("fs.s3a.impl", Mount.settingsOfGuide().get("fs.s3a.impl"),
                "fs.s3a.impl.disable.cache", "true", "fs.s3a.committer.name", "magic");
        for (String mode : List.of("overwrite", "append")) {
            Exception refusal = assertThrows(Exception.class, () -> spark.range(1).write().options(options).mode(mode).json(direct));
            assertTrue(refusal.getMessage().contains("fs.s3a.committer.name=file"), refusal.toString());
        }
        assertRows("[1,11,30][2,12,1]", spark.read().parquet(direct));
    }

    /** The month used to vanish with the old partition, and the new one was then deleted with the staging directory. */
    @Test
    void dynamicOverwriteReplacesTheOnlyPartitionOfAMonth() throws IOException {
        writeWithS3a();
        lake.add();
        spark.sql("SELECT 9 AS value, 12 AS month, 1 AS day").write().partitionBy("month", "day").mode("overwrite")
                .option("partitionOverwriteMode", "dynamic").parquet(mounted);
        for (String table : List.of(direct, mounted)) {
            assertRows("[1,11,30][9,12,1]", spark.read().parquet(table));
        }
    }
}
