package org.citius.spark;

import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.List;
import org.apache.hadoop.conf.Configuration;
import org.apache.spark.sql.Encoders;
import org.apache.spark.sql.SparkSession;
import org.apache.spark.sql.streaming.Trigger;
import org.citius.stores.InAndOut;

/**
 * A stream records whole paths in its checkpoint and beside its output. It writes both with FileContext, which the one setting
 * leaves to S3A. Its input is JSON, for which Spark asks the scheme's factory for a committer.
 */
final class StreamInAndOutTests extends InAndOut {
    private SparkSession spark;
    private String location;

    @Override
    protected void start(String location, Configuration settings) {
        this.location = location;
        SparkSession.Builder builder = SparkSession.builder().master("local[1]").config("spark.sql.shuffle.partitions", "1")
                .config("spark.sql.streaming.fileSink.log.compactInterval", "2")
                .config("spark.sql.streaming.fileSink.log.cleanupDelay", "0")
                .config("spark.sql.streaming.minBatchesToRetain", "1");
        spark = builder.getOrCreate();
        settings.forEach(setting -> spark.sparkContext().hadoopConfiguration().set(setting.getKey(), setting.getValue()));
    }

    @Override
    protected void stop() {
        spark.stop();
    }

    /** The first batch does that. */
    @Override
    protected void create() {}

    /** Each input repeats the earlier rows, which only the state in the checkpoint can tell. */
    @Override
    protected void append(long id) throws Exception {
        spark.range(0, id + 1, 1, 1).write().mode("append").json(location + "/in");
        assertTrue(spark.readStream().schema("id LONG").json(location + "/in").dropDuplicates().writeStream()
                .option("checkpointLocation", location + "/checkpoint").trigger(Trigger.AvailableNow()).start(location + "/out")
                .awaitTermination(180_000));
    }

    /** The batches that run with Citius compact the log of the output, and delete old entries of all logs. */
    @Override
    protected void maintain() {}

    @Override
    protected List<Long> read() {
        return spark.read().parquet(location + "/out").as(Encoders.LONG()).collectAsList();
    }
}
