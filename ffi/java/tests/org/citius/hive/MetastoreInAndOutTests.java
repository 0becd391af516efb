package org.citius.hive;

import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.util.List;
import org.apache.hadoop.conf.Configuration;
import org.citius.stores.InAndOut;

/** A metastore records the whole path of each partition. */
final class MetastoreInAndOutTests extends InAndOut {
    private String location;

    @Override
    protected void start(String location, Configuration settings) throws IOException {
        this.location = location;
        HiveTests.startSession(settings);
    }

    @Override
    protected void stop() throws IOException {
        HiveTests.stopSession();
    }

    @Override
    protected void create() throws Exception {
        HiveTests.run("CREATE EXTERNAL TABLE lake (id BIGINT) PARTITIONED BY (part BIGINT) LOCATION '" + location + "'");
    }

    @Override
    protected void append(long id) throws Exception {
        HiveTests.run("INSERT INTO lake PARTITION (part = " + id + ") VALUES (" + id + ")");
        String described = String.join("\n", HiveTests.run("DESCRIBE FORMATTED lake PARTITION (part = " + id + ")"));
        assertTrue(described.contains(location + "/part=" + id), described);
        assertFalse(described.contains("citius:"), described);
    }

    /** Rewrites the partition that S3A made, and compares the partitions with the directories. */
    @Override
    protected void maintain() throws Exception {
        HiveTests.run("INSERT OVERWRITE TABLE lake PARTITION (part = 0) SELECT id FROM lake WHERE part = 0;"
                + "MSCK REPAIR TABLE lake SYNC PARTITIONS");
    }

    @Override
    protected List<Long> read() throws Exception {
        return HiveTests.run("SELECT id FROM lake").stream().map(Long::valueOf).toList();
    }
}
