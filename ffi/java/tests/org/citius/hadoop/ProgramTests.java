package org.citius.hadoop;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNotEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.io.PrintStream;
import java.nio.file.Files;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.FsShell;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.io.IntWritable;
import org.apache.hadoop.io.Text;
import org.apache.hadoop.mapreduce.Job;
import org.apache.hadoop.mapreduce.lib.input.FileInputFormat;
import org.apache.hadoop.mapreduce.lib.map.TokenCounterMapper;
import org.apache.hadoop.mapreduce.lib.output.FileOutputFormat;
import org.apache.hadoop.mapreduce.lib.reduce.IntSumReducer;
import org.apache.hadoop.tools.DistCp;
import org.apache.hadoop.util.ToolRunner;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** Programs of Hadoop, unchanged, with files in Citius. */
final class ProgramTests {
    private static final String FOLDER = "citius:///programs";

    @TempDir
    java.nio.file.Path local;

    private final Configuration conf = new Configuration();
    private FileSystem fs;

    @BeforeEach
    void connect() throws IOException {
        fs = new Path(FOLDER).getFileSystem(conf);
        fs.delete(new Path(FOLDER), true);
        fs.mkdirs(new Path(FOLDER));
    }

    private String shell(int status, String... arguments) throws Exception {
        return shell(conf, status, arguments);
    }

    /** Runs {@code hadoop fs} with these arguments, and returns what it prints. */
    static String shell(Configuration conf, int status, String... arguments) throws Exception {
        PrintStream out = System.out;
        ByteArrayOutputStream printed = new ByteArrayOutputStream();
        System.setOut(new PrintStream(printed, true));
        try {
            assertEquals(status, ToolRunner.run(new FsShell(conf), arguments), String.join(" ", arguments));
        } finally {
            System.setOut(out);
        }
        return printed.toString();
    }

    /** Runs {@code hadoop distcp} in this process. */
    static void distCp(String... arguments) throws Exception {
        Configuration conf = new Configuration();
        conf.set("mapreduce.framework.name", "local");
        conf.set("hadoop.tmp.dir", "${user.dir}/tmp");
        conf.set("mapreduce.client.completion.pollinterval", "100");
        conf.set("mapreduce.client.progressmonitor.pollinterval", "100");
        assertEquals(0, ToolRunner.run(conf, new DistCp(conf, null), arguments));
    }

    @Test
    void shell() throws Exception {
        java.nio.file.Path source = Files.writeString(local.resolve("source"), "one");
        shell(0, "-put", source.toString(), FOLDER + "/a");
        Files.writeString(source, "two and more");
        shell(1, "-put", source.toString(), FOLDER + "/a");
        assertEquals("one", shell(0, "-cat", FOLDER + "/a"));
        shell(0, "-put", "-f", source.toString(), FOLDER + "/a");
        assertTrue(shell(0, "-ls", FOLDER).matches("(?s)Found 1 items.* 12 .*/programs/a\n"));

        shell(0, "-mkdir", "-p", FOLDER + "/d/e");
        shell(0, "-mv", FOLDER + "/a", FOLDER + "/d/e");
        shell(0, "-get", FOLDER + "/d/e/a", local.resolve("copy").toString());
        assertEquals("two and more", Files.readString(local.resolve("copy")));
        shell(0, "-cp", FOLDER + "/d/e/a", FOLDER + "/b");
        shell(1, "-rm", FOLDER + "/d");
        shell(0, "-rm", "-r", FOLDER + "/d");
        shell(1, "-rm", "-r", FOLDER + "/d");
        shell(0, "-rm", "-r", "-f", FOLDER + "/d");
        assertEquals(1, fs.listStatus(new Path(FOLDER)).length);
    }

    @Test
    void wordCount() throws Exception {
        for (int i = 0; i < 3; i++) {
            java.nio.file.Path file = Files.writeString(local.resolve("part" + i), "to be or not to be\n".repeat(1000));
            fs.copyFromLocalFile(new Path(file.toString()), new Path(FOLDER, "in/part" + i));
        }
        conf.set("mapreduce.framework.name", "local");
        conf.set("hadoop.tmp.dir", local.toString());
        Job job = Job.getInstance(conf);
        job.setMapperClass(TokenCounterMapper.class);
        job.setCombinerClass(IntSumReducer.class);
        job.setReducerClass(IntSumReducer.class);
        job.setOutputKeyClass(Text.class);
        job.setOutputValueClass(IntWritable.class);
        FileInputFormat.addInputPath(job, new Path(FOLDER, "in"));
        FileOutputFormat.setOutputPath(job, new Path(FOLDER, "out"));
        assertTrue(job.waitForCompletion(false));
        assertEquals("be\t6000\nnot\t3000\nor\t3000\nto\t6000\n", shell(0, "-cat", FOLDER + "/out/part-r-00000"));
        assertTrue(fs.exists(new Path(FOLDER, "out/_SUCCESS")));
        assertFalse(fs.exists(new Path(FOLDER, "out/_temporary")));
    }

    @Test
    void distCpFromLocalFiles() throws Exception {
        Files.createDirectories(local.resolve("tree/inner"));
        Files.writeString(local.resolve("tree/a"), "first");
        Files.writeString(local.resolve("tree/inner/b"), "second");
        String[] arguments = {"-update", "file://" + local.resolve("tree"), FOLDER + "/tree"};
        distCp(arguments);
        assertEquals("second", shell(0, "-cat", FOLDER + "/tree/inner/b"));

        long before = fs.getFileStatus(new Path(FOLDER, "tree/a")).getModificationTime();
        Files.writeString(local.resolve("tree/a"), "changed");
        distCp(arguments);
        assertEquals("changed", shell(0, "-cat", FOLDER + "/tree/a"));
        assertNotEquals(before, fs.getFileStatus(new Path(FOLDER, "tree/a")).getModificationTime());
    }
}
