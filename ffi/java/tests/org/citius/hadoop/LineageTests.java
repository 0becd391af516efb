package org.citius.hadoop;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.FileNotFoundException;
import java.io.IOException;
import java.net.URI;
import java.time.Duration;
import java.util.List;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;
import org.citius.Lineage;
import org.citius.Lineages;
import org.junit.jupiter.api.Test;

/** Lineage records from Java. */
final class LineageTests {
    @Test
    void recordsAreCreatedListedRetriedAndRemoved() throws IOException {
        try (CitiusFileSystem fs = (CitiusFileSystem) FileSystem.newInstance(URI.create("citius:///"), new Configuration())) {
            Lineages lineages = fs.lineages();
            String script = "echo $WORD; echo $WORD | citius -q cp --write-type must-cache file:/dev/stdin {output}";
            Lineage first = lineages.create(new Lineage.Spec("sh", "-c", script)
                    .output("/lineage/a").env("WORD", "größe").checkpointDelay(Duration.ofHours(1)));
            assertEquals(List.of("memory-only", "größe\n"), List.of(first.state, first.log));
            assertTrue(first.recoveryTime.isPresent());

            Lineage second = lineages.create(new Lineage.Spec("citius", "cp", "--write-type=must-cache", "{input}", "{output}")
                    .input("/lineage/a").output("/lineage/b").recoveryBound(Duration.ZERO));
            assertEquals("persisted", second.state);
            assertEquals(List.of(first.id), second.parents);
            assertEquals(8, fs.getFileStatus(new Path(second.outputs.get(0))).getLen());

            assertThrows(IOException.class, () -> lineages.create(new Lineage.Spec("false").output("/lineage/c")));
            Lineage failed = lineages.list().stream().filter(record -> record.id > second.id).findFirst().orElseThrow();
            assertTrue(failed.failure.orElseThrow().contains("exited with code 1"));
            assertThrows(IOException.class, () -> lineages.recompute(failed.id));
            assertEquals(2, lineages.get(failed.id).runs);
            lineages.remove(failed.id);
            assertThrows(FileNotFoundException.class, () -> lineages.get(failed.id));
            fs.delete(new Path("/lineage"), true);
        }
    }
}
