package org.citius.stores;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNotEquals;

import java.io.IOException;
import java.io.InputStream;
import java.nio.charset.StandardCharsets;
import java.util.List;
import java.util.stream.Collectors;
import java.util.stream.LongStream;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;
import org.citius.tap.Tap;
import org.junit.jupiter.api.Test;

/**
 * Jobs with and without Citius take turns on a table in a bucket, without a pause. They differ only in the one setting of the
 * guide. Under {@code citius://}, Iceberg's clean-up once deleted live files, and a stream's table had no rows.
 */
public abstract class InAndOut {
    private final Mount lake = new Mount("/in-and-out");
    private long rows;

    protected String[] mountFlags() {
        return new String[0];
    }

    /** Starts a job with these settings. */
    protected abstract void start(String location, Configuration settings) throws Exception;

    protected void stop() throws Exception {}

    /** Creates a table with one column of longs. */
    protected abstract void create() throws Exception;

    protected abstract void append(long id) throws Exception;

    /** Does the routine work of the format, which rewrites or deletes files. */
    protected abstract void maintain() throws Exception;

    protected abstract List<Long> read() throws Exception;

    @Test
    public void tableIsContinuedWithAndWithoutCitius() throws Exception {
        Tap tap = lake.tap();
        try (lake) {
            lake.add(mountFlags());
            job(false, () -> {
                create();
                append(rows++);
            });
            for (int round = 0; round < 2; round++) {
                job(true, () -> {
                    assertNotEquals(List.of(), tap.during("GET", this::assertRows), "Citius must fetch what is new");
                    assertNotEquals(List.of(), tap.during("PUT", () -> append(rows++)), "Citius must write");
                    maintain();
                    assertRows();
                    assertEquals(List.of(), tap.during("GET", this::assertRows), "a second scan");
                });
                job(false, () -> {
                    assertRows();
                    append(rows++);
                    assertRows();
                });
            }
        }
        assertNoAddressOfCitius();
    }

    private void job(boolean isWithCitius, Tap.Action work) throws Exception {
        Configuration settings = Mount.withS3a(new Configuration(false));
        if (isWithCitius) {
            settings.set("fs.s3a.impl", Mount.settingsOfGuide().get("fs.s3a.impl"));
        }
        // As in a new process.
        FileSystem.closeAll();
        start(lake.direct + "/table", settings);
        try {
            work.run();
        } finally {
            stop();
            FileSystem.closeAll();
        }
    }

    private void assertRows() throws Exception {
        assertEquals(LongStream.range(0, rows).boxed().collect(Collectors.toList()), read().stream().sorted().collect(Collectors.toList()));
    }

    private void assertNoAddressOfCitius() throws IOException {
        for (var files = lake.store().listFiles(new Path(lake.direct, "table"), true); files.hasNext();) {
            Path file = files.next().getPath();
            try (InputStream in = lake.store().open(file)) {
                String content = new String(in.readAllBytes(), StandardCharsets.ISO_8859_1);
                assertFalse(content.contains("citius:") || content.contains(lake.path.getName()), file.toString());
            }
        }
    }
}
