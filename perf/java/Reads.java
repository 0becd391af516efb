package perf;

import java.io.IOException;
import java.net.URI;
import java.nio.ByteBuffer;
import java.nio.channels.FileChannel;
import java.nio.file.Path;
import java.util.SplittableRandom;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FSDataInputStream;
import org.apache.hadoop.fs.FileSystem;
import org.citius.Citius;
import org.citius.MappedFile;
import org.openjdk.jmh.annotations.Benchmark;
import org.openjdk.jmh.annotations.Param;
import org.openjdk.jmh.annotations.Scope;
import org.openjdk.jmh.annotations.Setup;
import org.openjdk.jmh.annotations.State;

/** Reads of one cached file of at most 1 GiB, beside those of its copy on tmpfs. perf/java/reads runs it. */
@State(Scope.Thread)
public class Reads {
    private static final URI FILE = URI.create("citius:///file");

    @Param({"tmpfs", "mapped", "hadoop"})
    public String source;

    private final byte[] page = new byte[4096];
    private final ByteBuffer piece = ByteBuffer.allocate(256 << 10);
    private final SplittableRandom random = new SplittableRandom(1);
    private ByteBuffer whole;
    private MappedFile mapped;
    private FSDataInputStream stream;
    private int size;

    @Setup
    public void open() throws IOException {
        try (FileChannel channel = FileChannel.open(Path.of(System.getenv("TMPFS_FILE")))) {
            size = (int) channel.size();
            whole = channel.map(FileChannel.MapMode.READ_ONLY, 0, size);
        }
        long expected = scan();
        if (source.equals("mapped")) {
            mapped = Citius.map(Path.of(FILE));
            whole = mapped.buffers().get(0);
        } else if (source.equals("hadoop")) {
            stream = FileSystem.get(FILE, new Configuration()).open(new org.apache.hadoop.fs.Path(FILE));
        }
        if (scan() != expected) {
            throw new IOException("the files differ");
        }
    }

    @Benchmark
    public byte[] random() throws IOException {
        int offset = random.nextInt(size / page.length) * page.length;
        if (stream != null) {
            stream.readFully(offset, page);
        } else if (mapped != null) {
            mapped.get(offset, page, 0, page.length);
        } else {
            whole.get(offset, page);
        }
        return page;
    }

    /** Adds all words of the file. */
    @Benchmark
    public long scan() throws IOException {
        if (stream == null) {
            return sum(whole);
        }
        long sum = 0;
        for (int offset = 0; offset < size; offset += piece.capacity()) {
            stream.readFully(offset, piece.array());
            sum += sum(piece);
        }
        return sum;
    }

    private static long sum(ByteBuffer bytes) {
        long sum = 0;
        for (int offset = 0; offset < bytes.capacity(); offset += Long.BYTES) {
            sum += bytes.getLong(offset);
        }
        return sum;
    }
}
