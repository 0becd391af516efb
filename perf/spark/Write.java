import org.apache.spark.sql.SparkSession;

/** The Spark job of distant.py: writes eight files, and prints the seconds. Arguments: URI UPLOADS_AT_COMMIT. */
public final class Write {
    private Write() {}

    public static void main(String[] arguments) {
        SparkSession spark = SparkSession.builder().config("spark.hadoop.fs.citius.upload.at.commit", arguments[1]).getOrCreate();
        spark.sparkContext().setLogLevel("ERROR");
        var table = spark.range(0, 2_000_000, 1, 8).selectExpr("id", "rand(1) a", "rand(2) b");
        // Lets Java load and compile the code.
        table.write().parquet("warm-up");
        long start = System.nanoTime();
        table.write().parquet(arguments[0]);
        System.out.println((System.nanoTime() - start) / 1e9);
        spark.stop();
    }
}
