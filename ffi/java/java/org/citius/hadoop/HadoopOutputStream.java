package org.citius.hadoop;

import java.io.IOException;
import org.apache.hadoop.fs.FSDataOutputStream;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.StreamCapabilities;
import org.apache.hadoop.fs.statistics.IOStatistics;
import org.apache.hadoop.fs.statistics.StreamStatisticNames;
import org.apache.hadoop.fs.statistics.impl.IOStatisticsBinding;
import org.citius.WritableFile;

/**
 * Adds Hadoop's interfaces to a {@link WritableFile}, which lacks them so that Flink can use it without Hadoop.
 */
final class HadoopOutputStream extends FSDataOutputStream {
    private final WritableFile file;
    private final long start;
    /**
     * Whether hflush does the same as hsync. This needs {@code fs.citius.syncable}, because Spark flushes its event log
     * constantly, Parquet flushes in each close, and each publication may upload the whole file.
     */
    private final boolean isSyncable;

    HadoopOutputStream(WritableFile file, FileSystem.Statistics statistics, long start, boolean isSyncable) {
        super(file, statistics, start);
        this.file = file;
        this.start = start;
        this.isSyncable = isSyncable;
    }

    @Override
    public void hflush() throws IOException {
        if (isSyncable) {
            file.publish();
        } else {
            file.publishLater();
        }
    }

    @Override
    public void hsync() throws IOException {
        file.publish();
    }

    /** The capability hflush promises that readers see the bytes when the call returns. */
    @Override
    public boolean hasCapability(String capability) {
        return capability.equalsIgnoreCase(StreamCapabilities.ABORTABLE_STREAM)
                || capability.equalsIgnoreCase("hsync")
                || isSyncable && capability.equalsIgnoreCase("hflush")
                || capability.equalsIgnoreCase(StreamCapabilities.IOSTATISTICS);
    }

    @Override
    public IOStatistics getIOStatistics() {
        return IOStatisticsBinding.dynamicIOStatistics()
                .withLongFunctionCounter(StreamStatisticNames.STREAM_WRITE_BYTES, name -> getPos() - start)
                .build();
    }

    /** Discards the file. A later close does nothing. */
    @Override
    public AbortableResult abort() {
        boolean wasOpen = file.discard();
        return new AbortableResult() {
            @Override
            public boolean alreadyClosed() {
                return !wasOpen;
            }

            /** Always null: if the abort does not reach the master, the master cleans up when the lease expires. */
            @Override
            public IOException anyCleanupException() {
                return null;
            }
        };
    }
}
