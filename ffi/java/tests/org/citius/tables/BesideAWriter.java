package org.citius.tables;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNotEquals;

import java.io.IOException;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.stream.LongStream;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FileStatus;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;
import org.citius.stores.Mount;
import org.citius.tap.Tap;
import org.junit.jupiter.api.Test;

/** One process queries a table through the jar without a pause, with default settings, while S3A commits to the bucket. */
abstract class BesideAWriter {
    /** So many files make each query a scan. */
    private static final int FIRST_ROWS = 4;
    private static final int ROWS = 10;

    /** A table of longs, as a job with certain settings sees it. */
    interface Table {
        /** Creates it with one column, {@code id}. */
        void create() throws Exception;

        void append(long id) throws Exception;

        List<Long> read() throws Exception;
    }

    abstract Table open(String location, Configuration settings);

    @Test
    void readerMissesNoCommittedRow() throws Exception {
        Configuration direct = Mount.withS3a(new Configuration());
        // Hadoop's cache has the reader's file system.
        direct.setBoolean("fs.s3a.impl.disable.cache", true);
        Configuration cached = Mount.withS3a(new Configuration());
        cached.set("fs.s3a.impl", Mount.settingsOfGuide().get("fs.s3a.impl"));
        FileSystem.closeAll();
        try (Mount lake = new Mount("/beside-a-writer"); ExecutorService thread = Executors.newSingleThreadExecutor()) {
            lake.add();
            // Only now, so that the mount keeps its read-ahead.
            Tap tap = lake.tap();
            Table writer = open(lake.direct + "/table", direct);
            Table reader = open(lake.direct + "/table", cached);
            writer.create();
            for (long id = 0; id < FIRST_ROWS; id++) {
                writer.append(id);
            }
            for (long count = FIRST_ROWS; count < ROWS; count++) {
                long next = count;
                Future<?> commit = thread.submit(() -> {
                    writer.append(next);
                    return null;
                });
                do {
                    assertEquals(rows(next), reader.read().stream().filter(id -> id != next).sorted().toList());
                } while (!commit.isDone());
                commit.get();
            }
            assertEquals(List.of(), tap.during("PUT", () -> writer.append(ROWS)), "the writer must bypass Citius");
            assertNotEquals(List.of(), tap.during("GET", () -> assertEquals(rows(ROWS + 1), reader.read().stream().sorted().toList())),
                    "Citius must fetch what is new");
        } finally {
            FileSystem.closeAll();
        }
    }

    private static List<Long> rows(long count) {
        return LongStream.range(0, count).boxed().toList();
    }

    static final class IcebergReaderTests extends BesideAWriter {
        @Override
        Table open(String location, Configuration settings) {
            return new IcebergTests().at(location, settings);
        }
    }

    static final class DeltaReaderTests extends BesideAWriter {
        @Override
        Table open(String location, Configuration settings) {
            return new DeltaTests().at(location, settings);
        }
    }

    static final class HiveReaderTests extends BesideAWriter {
        @Override
        Table open(String location, Configuration settings) {
            return new HiveTable(new Path(location), settings);
        }
    }

    /** A table in Hive's layout has no log. A row is committed once its file exists, and only a listing finds that. */
    private record HiveTable(Path root, Configuration settings) implements Table {
        /** Some rows go to a new partition, and the last ones to an old one. */
        private static final int PARTITIONS = 6;

        @Override
        public void create() throws IOException {
            root.getFileSystem(settings).mkdirs(root);
        }

        @Override
        public void append(long id) throws IOException {
            Path file = new Path(root, "part=" + (PARTITIONS - 1 - id % PARTITIONS) + "/" + id);
            try (var out = root.getFileSystem(settings).create(file)) {
                out.write(Long.toString(id).getBytes(UTF_8));
            }
        }

        @Override
        public List<Long> read() throws IOException {
            FileSystem fs = root.getFileSystem(settings);
            List<Long> ids = new ArrayList<>();
            for (FileStatus partition : fs.listStatus(root)) {
                for (FileStatus file : fs.listStatus(partition.getPath())) {
                    try (var in = fs.open(file.getPath())) {
                        ids.add(Long.valueOf(new String(in.readAllBytes(), UTF_8)));
                    }
                }
            }
            return ids;
        }
    }
}
