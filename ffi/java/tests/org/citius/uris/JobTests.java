package org.citius.uris;

import static org.citius.uris.RouteTests.read;
import static org.citius.uris.RouteTests.write;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNotEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.net.URI;
import java.util.List;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.examples.WordCount;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.permission.FsPermission;
import org.apache.hadoop.io.IntWritable;
import org.apache.hadoop.io.Text;
import org.apache.hadoop.mapreduce.Job;
import org.apache.hadoop.mapreduce.TaskAttemptID;
import org.apache.hadoop.mapreduce.lib.input.FileInputFormat;
import org.apache.hadoop.mapreduce.lib.output.FileOutputFormat;
import org.apache.hadoop.mapreduce.lib.output.PathOutputCommitterFactory;
import org.apache.hadoop.mapreduce.task.TaskAttemptContextImpl;
import org.citius.hadoop.CitiusFileSystem;
import org.citius.stores.Mount;
import org.citius.tap.Tap;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** MapReduce under the URIs of a bucket and of a real HDFS, with one setting. */
@Timeout(180)
final class JobTests {
    private final Mount lake = new Mount("/jobs");
    private final Configuration conf = new Configuration();

    @BeforeEach
    void configure() throws IOException {
        FileSystem.closeAll();
        Mount.withS3a(conf).set("fs.s3a.impl", CitiusFileSystem.class.getName());
        for (String name : List.of("hadoop.tmp.dir", "mapreduce.jobtracker.staging.root.dir")) {
            conf.set(name, "${user.dir}/" + name);
        }
        conf.set("mapreduce.client.completion.pollinterval", "50");
        conf.set("mapreduce.task.io.sort.mb", "1");
    }

    @AfterEach
    void unmount() throws IOException {
        FileSystem.closeAll();
        lake.close();
    }

    private boolean countWords(Path input, Path output) throws Exception {
        Job job = Job.getInstance(conf);
        job.setMapperClass(WordCount.TokenizerMapper.class);
        job.setReducerClass(WordCount.IntSumReducer.class);
        job.setOutputKeyClass(Text.class);
        job.setOutputValueClass(IntWritable.class);
        FileInputFormat.addInputPath(job, input);
        FileOutputFormat.setOutputPath(job, output);
        return job.waitForCompletion(false);
    }

    /** S3A's factory of committers is Hadoop's default for the scheme, and refuses every other file system. */
    @Test
    void jobWritesToABucket() throws Exception {
        Tap tap = lake.tap();
        lake.write("word");
        lake.add();
        assertNotEquals(List.of(), tap.during("PUT", () -> countWords(new Path(lake.direct, "word"), new Path(lake.direct, "out"))));
        assertEquals("word\t1\n", read(lake.store(), new Path(lake.direct, "out/part-r-00000")));
    }

    @ParameterizedTest
    @ValueSource(strings = {"magic", "staging", "directory", "partitioned"})
    void committersOfS3aAreRefusedBeforeTheJobWrites(String committer) throws Exception {
        lake.write("word");
        lake.add();
        conf.set("fs.s3a.committer.name", committer);
        assertFalse(countWords(new Path(lake.direct, "word"), new Path(lake.direct, "out")));
        assertFalse(lake.store().exists(new Path(lake.direct, "out")));
    }

    @Test
    void jobWithoutCitiusInTheSameProcessKeepsItsCommitter() throws Exception {
        FileSystem.newInstance(lake.direct.toUri(), conf).close();
        Mount.withS3a(conf).set("fs.s3a.committer.name", "magic");
        var task = new TaskAttemptContextImpl(conf, TaskAttemptID.forName("attempt_1_0001_m_000000_0"));
        var committer = PathOutputCommitterFactory.createCommitter(lake.direct, task);
        assertEquals("MagicS3GuardCommitter", committer.getClass().getSimpleName());
    }

    @Test
    void jobRunsOnHdfs() throws Exception {
        String hdfs = System.getenv("HDFS_URI");
        conf.set("fs.hdfs.impl", CitiusFileSystem.class.getName());
        conf.set("dfs.replication", "2");
        FileSystem direct = FileSystem.newInstance(URI.create(hdfs), new Configuration());
        write(direct, new Path("/data/in"), "b a b");
        Mount.run(List.of("add", "/hdfs", hdfs + "/data", "--option=hadoop_user=" + System.getProperty("user.name")));
        try {
            countWords(new Path(hdfs + "/data/in"), new Path(hdfs + "/data/out"));
            assertEquals("a\t1\nb\t2\n", read(direct, new Path("/data/out/part-r-00000")));

            FileSystem fs = FileSystem.get(URI.create(hdfs), conf);
            assertEquals(new Path(hdfs + "/data/in"), fs.listStatus(new Path("/data"))[0].getPath());
            String worker = fs.getFileBlockLocations(new Path("/data/in"), 0, 1)[0].getNames()[0];
            assertNotEquals(direct.getFileBlockLocations(new Path("/data/in"), 0, 1)[0].getNames()[0], worker);
            assertEquals(direct.getFileChecksum(new Path("/data/in")), fs.getFileChecksum(new Path("/data/in")));
            fs.mkdirs(new Path("/data/private"), new FsPermission("700"));
            assertEquals(new FsPermission("700"), direct.getFileStatus(new Path("/data/private")).getPermission());
            write(fs, new Path("/unmounted"), "direct");
            assertEquals(2, direct.getFileStatus(new Path("/unmounted")).getReplication());
        } finally {
            Mount.run(List.of("rm", "/hdfs"));
        }
    }
}
