package org.citius.hadoop;

import java.io.IOException;
import org.apache.flink.core.fs.FSDataInputStream;
import org.citius.FileInput;
import org.citius.ReadableFile;

/** Reads a file for Flink. */
final class FlinkInputStream extends FSDataInputStream {
    private final FileInput in;

    FlinkInputStream(ReadableFile file) {
        this.in = new FileInput(file);
    }

    @Override
    public int read() throws IOException {
        return in.read();
    }

    @Override
    public int read(byte[] target, int offset, int length) throws IOException {
        return in.read(target, offset, length);
    }

    @Override
    public void seek(long position) throws IOException {
        in.seek(position);
    }

    @Override
    public long getPos() {
        return in.position();
    }

    @Override
    public long skip(long count) throws IOException {
        return in.skip(count);
    }

    @Override
    public int available() throws IOException {
        return in.available();
    }

    @Override
    public void close() {
        in.close();
    }
}
