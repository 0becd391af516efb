package org.citius.hadoop;

import java.io.IOException;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.mapreduce.JobContext;
import org.apache.hadoop.mapreduce.TaskAttemptContext;
import org.apache.hadoop.mapreduce.lib.output.FileOutputCommitter;
import org.apache.hadoop.mapreduce.lib.output.PathOutputCommitter;
import org.apache.hadoop.mapreduce.lib.output.PathOutputCommitterFactory;
import org.apache.hadoop.util.ReflectionUtils;

/**
 * Chooses the committer for output in a store; see {@link Committers}. With Citius that is Hadoop's plain committer. Those of
 * S3A need the uploads of S3A itself, and are refused before the job writes.
 */
public final class CitiusCommitterFactory extends PathOutputCommitterFactory {
    @Override
    public PathOutputCommitter createOutputCommitter(Path output, TaskAttemptContext context) throws IOException {
        Configuration conf = context.getConfiguration();
        String scheme = output.toUri().getScheme();
        if (!(output.getFileSystem(conf) instanceof CitiusFileSystem)) {
            return originalFactory(scheme, conf).createOutputCommitter(output, context);
        }
        return new FileOutputCommitter(output, context) {
            /** The factory itself must not throw: MapReduce's local runner would then wait for ever. */
            @Override
            public void setupJob(JobContext job) throws IOException {
                Committers.checkUsable(output, job.getConfiguration());
                super.setupJob(job);
            }
        };
    }

    private static PathOutputCommitterFactory originalFactory(String scheme, Configuration conf) throws IOException {
        try {
            Class<?> factory = conf.getClassByName(Committers.FACTORIES.get(scheme));
            return ReflectionUtils.newInstance(factory.asSubclass(PathOutputCommitterFactory.class), conf);
        } catch (ClassNotFoundException error) {
            throw new IOException("the committers for " + scheme + ":// are not on the class path", error);
        }
    }
}
