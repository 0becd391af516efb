import java.io.IOException;
import java.util.Arrays;
import java.util.Collections;
import java.util.List;
import java.util.Random;
import java.util.stream.IntStream;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FileStatus;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.FileUtil;
import org.apache.hadoop.fs.Path;
import org.apache.spark.sql.SparkSession;

/**
 * The Spark job of ratios.py. Arguments: MIB ROUNDS LOCAL S3A CITIUS, where the last two are URIs of the same objects.
 *
 * <p>Prints a line for each scan: round, scheme, seconds, sums.
 */
public final class Scan {
    private static final int COLUMNS = 20;
    private static final int FILES = 16;

    private Scan() {}

    public static void main(String[] arguments) throws IOException, InterruptedException {
        long rows = (Long.parseLong(arguments[0]) << 20) / COLUMNS / Long.BYTES;
        int rounds = Integer.parseInt(arguments[1]);
        Path local = new Path(arguments[2]);
        Path s3a = new Path(arguments[3]);
        Path citius = new Path(arguments[4]);
        List<Path> tables = Arrays.asList(local, s3a, citius);
        SparkSession spark = SparkSession.builder().getOrCreate();
        spark.sparkContext().setLogLevel("ERROR");
        Configuration conf = spark.sparkContext().hadoopConfiguration();

        // Random doubles do not compress, so the table has the intended size.
        String[] columns = IntStream.range(0, COLUMNS).mapToObj(i -> "rand(" + i * FILES + ") AS c" + i).toArray(String[]::new);
        spark.range(0, rows, 1, FILES).selectExpr(columns).write().option("parquet.enable.dictionary", false)
                .parquet(local.toString());
        FileUtil.copy(local.getFileSystem(conf), local, s3a.getFileSystem(conf), s3a, false, conf);
        if (new ProcessBuilder(System.getenv("CITIUS_BIN"), "--quiet", "load", citius.toUri().getPath())
                .inheritIO().start().waitFor() != 0) {
            throw new IOException("cannot load " + citius);
        }
        // Without Hadoop's checksum files, local reads are as fast as they can be.
        FileSystem raw = FileSystem.getLocal(conf).getRaw();
        for (FileStatus checksums : raw.globStatus(new Path(local, ".*.crc"))) {
            raw.delete(checksums.getPath(), false);
        }

        Random order = new Random(1);
        for (int round = 0; round < rounds; round++) {
            Collections.shuffle(tables, order);
            for (Path table : tables) {
                long start = System.nanoTime();
                String sums = spark.read().parquet(table.toString()).selectExpr("sum(c2)", "sum(c9)", "sum(c16)").first().mkString(" ");
                System.out.println(round + " " + table.toUri().getScheme() + " " + (System.nanoTime() - start) / 1e9 + " " + sums);
            }
        }
        spark.stop();
    }
}
