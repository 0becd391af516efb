package org.citius.hadoop;

import java.io.IOException;
import org.apache.flink.core.fs.FSDataOutputStream;
import org.citius.WritableFile;

/** Writes a file for Flink. The file is durable and visible once it is closed or synced. */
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

    @Override
    public void sync() throws IOException {
        out.publish();
    }

    @Override
    public void close() throws IOException {
        out.close();
    }

    /** Discards the file, unless it was closed. */
    void discard() {
        out.discard();
    }
}
