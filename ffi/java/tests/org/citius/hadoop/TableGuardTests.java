package org.citius.hadoop;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.io.OutputStream;
import java.net.URI;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Paths;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.stream.IntStream;
import java.util.stream.Stream;
import java.util.zip.GZIPOutputStream;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FileContext;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;

/** Tables that record another form of their path. The suites {@code tables} and {@code spark4} have the real libraries. */
final class TableGuardTests {
    private static final String CLUSTER = System.getenv("CITIUS_URI");

    private final String table = "/guarded/" + UUID.randomUUID() + "/a table";
    private final FileSystem fs = FileSystem.get(URI.create(CLUSTER), new Configuration());

    TableGuardTests() throws IOException {}

    private Path path(String name) {
        return new Path(CLUSTER + table + "/" + name);
    }

    /** Makes the table anew, under another name first, so that its files are not checked. */
    private void makeTable(Map<String, String> files) throws IOException {
        Path staging = new Path("/guarded/" + UUID.randomUUID());
        for (Map.Entry<String, String> file : files.entrySet()) {
            OutputStream plain = fs.create(new Path(staging, file.getKey()));
            try (OutputStream out = file.getKey().contains(".gz") ? new GZIPOutputStream(plain) : plain) {
                out.write(file.getValue().getBytes(StandardCharsets.UTF_8));
            }
        }
        fs.delete(new Path(table), true);
        fs.mkdirs(new Path(table).getParent());
        assertTrue(fs.rename(staging, new Path(table)));
    }

    private static String iceberg(String location) {
        return "{\"format-version\" : 2, \"location\" : \"" + location + "\", \"properties\" : {\"location\" : \"x\"}}";
    }

    private static void assertRefused(String advice, Executable change) {
        String message = assertThrows(IOException.class, change).getMessage();
        assertTrue(message.endsWith("Use the path " + advice), message);
    }

    private void assertEveryChangeIsRefused(String name) throws IOException {
        String advice = "s3a://bucket/lake" + table
                + ", and set fs.s3a.impl=org.citius.hadoop.CitiusFileSystem to read and write it through Citius";
        Path file = path(name);
        Path outside = new Path(CLUSTER + table + ".other");
        fs.create(outside).close();
        long length = fs.getFileStatus(file).getLen();
        for (Executable change : List.<Executable>of(() -> fs.create(file), () -> fs.append(file), () -> fs.truncate(file, 0),
                () -> fs.delete(file, false), () -> fs.delete(file.getParent(), true), () -> fs.rename(file, outside),
                () -> fs.rename(outside, file.suffix("2")),
                () -> FileContext.getFileContext(file.toUri()).rename(outside, file.suffix("2")))) {
            assertRefused(advice, change);
        }
        try (var in = fs.open(file)) {
            assertEquals(length, in.readAllBytes().length);
        }
    }

    @Test
    void icebergTableOfABucketCannotBeChanged() throws IOException {
        makeTable(Map.of("metadata/v9.metadata.json", iceberg(CLUSTER + table), "data/day=1/rows.parquet", "rows",
                "metadata/v10.metadata.json", iceberg("s3a://bucket/lake" + table)));
        assertEveryChangeIsRefused("metadata/v10.metadata.json");
        assertEveryChangeIsRefused("data/day=1/rows.parquet");
        assertTrue(fs.delete(new Path(table), true));
        fs.create(path("data/new")).close();
    }

    @Test
    void outputOfAStreamToABucketCannotBeChanged() throws IOException {
        String file = "s3a://bucket/lake" + table.replace(" ", "%20") + "/day=1/part-0";
        makeTable(Map.of("_spark_metadata/9.compact", "v1\n{\"path\":\"" + file + "\",\"size\":4}", "_spark_metadata/10", "v1",
                "day=1/part-0", "rows"));
        assertEveryChangeIsRefused("_spark_metadata/10");
        assertEveryChangeIsRefused("day=1/part-0");
    }

    @Test
    void metadataIsFoundInEveryForm() throws IOException {
        String location = "citius://other:7700" + table;
        // The compressed file is longer than what is read of it.
        String noise = Stream.generate(UUID::randomUUID).limit(10_000).toList().toString();
        for (Map<String, String> files : List.of(
                Map.of("metadata/00001-a-b.metadata.json", iceberg(location.replace("/", "\\/").replace(" ", "\\u0020"))),
                Map.of("metadata/00001-a-b.gz.metadata.json", iceberg(location + "/") + noise),
                Map.of("metadata/v1.metadata.json.gz", iceberg(location)))) {
            makeTable(files);
            assertRefused(location, () -> fs.create(path("data/new")));
        }
    }

    @Test
    void metadataIsFoundAfterMoreManifestsThanAreListed() throws IOException {
        var metadata = Files.createDirectories(Paths.get(System.getenv("ROOT_FOLDER"), table, "metadata"));
        Files.writeString(metadata.resolve("v7.metadata.json"), iceberg("citius://" + table));
        Files.writeString(metadata.resolve("version-hint.text"), "7");
        for (int i = 0; i < 1024; i++) {
            Files.createFile(metadata.resolve("snap-" + i + ".avro"));
        }
        assertRefused("citius://" + table, () -> fs.create(path("data/new")));
    }

    @Test
    void ownTablesAndCopiesAndOtherDirectoriesCanBeChanged() throws IOException {
        for (Map<String, String> files : List.of(
                Map.of("metadata/v1.metadata.json", iceberg(CLUSTER + table)),
                Map.of("metadata/v1.metadata.json", iceberg(table)),
                Map.of("metadata/v1.metadata.json", iceberg("s3a://bucket/original/a table")),
                Map.of("_spark_metadata/0", "v1\n{\"path\":\"" + path("day=1/part-0").toUri() + "\"}"),
                Map.of("metadata/v1.metadata.json", "no JSON"),
                Map.of("metadata", "a file", "_spark_metadata/0/file", "in a directory"))) {
            makeTable(files);
            try (FileSystem fresh = FileSystem.newInstance(fs.getUri(), new Configuration())) {
                fresh.create(path("data/new")).close();
                fresh.create(path("part-0")).close();
                assertTrue(fresh.delete(path("data/new"), false));
            }
        }
    }

    /** Each directory that may be a table costs requests to the store. */
    @Test
    void fewDirectoriesAreChecked() {
        Map.of("/lake/logs/2027/01/a.txt", 0, "/lake/out/_temporary/0/attempt/day=1/part-0", 0, "/lake/out/_SUCCESS", 0,
                "/lake/out/.spark-staging-1/day=1/part-0", 0, "/lake/out/month=1/day=1/part-0", 1,
                "/lake/table/data/month=1/day=1/0.parquet", 1).forEach((name, expected) -> {
                    String[] names = name.split("/");
                    assertEquals((long) expected, Stream.of(TableFormat.values()).flatMapToInt(
                            format -> IntStream.range(1, names.length).filter(i -> format.mayContain(names, i))).count(), name);
                });
    }

    @Test
    void distCpCopiesATableOfAnotherCluster() throws Exception {
        makeTable(Map.of("metadata/v1.metadata.json", iceberg("hdfs://old" + table)));
        assertThrows(IOException.class, () -> fs.create(path("data/file")));
        assertFalse(fs.exists(path("data")));
        fs.create(new Path(table + ".source/data/file")).close();
        ProgramTests.distCp("-update", CLUSTER + table + ".source", CLUSTER + table);
        assertTrue(fs.exists(path("data/file")));
    }
}
