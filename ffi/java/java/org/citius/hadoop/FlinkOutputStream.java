package org.citius.hadoop;

import java.io.IOException;
import org.apache.flink.core.fs.FSDataOutputStream;
import org.citius.WritableFile;

/** Writes a file for Flink. The file is durable and visible once it is closed. */
final class FlinkOutputStream extends FSDataOutputStream {
    private final WritableFile out;
    private long position;

    FlinkOutputStream(WritableFile out) {
        this.out = out;
    }

    @Override
    public void write(int value) throws IOException {
        out.write(value);
        position++;
    }

    @Override
    public void write(byte[] source, int offset, int length) throws IOException {
        out.write(source, offset, length);
        position += length;
    }

    @Override
    public long getPos() {
        return position;
    }

    @Override
    public void flush() {}

    /** Does nothing. Flink closes a state file before a checkpoint refers to it. */
    @Override
    public void sync() {}

    @Override
    public void close() throws IOException {
        out.close();
    }

    /** Discards the file, unless it was closed. */
    void discard() {
        out.discard();
    }
}
