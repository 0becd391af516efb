package org.citius.hadoop;

import java.io.IOException;
import java.util.HashSet;
import java.util.Map;
import java.util.Set;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.Path;

/**
 * Makes {@link CitiusCommitterFactory} the default for the schemes whose own factory refuses every other file system, even if
 * the job wants Hadoop's plain committer. Otherwise a job that writes would need a second setting.
 *
 * <p>A file system is cached, and never sees the settings of later jobs. So this changes the defaults of the process, which
 * jobs pass on to their tasks.
 */
final class Committers {
    /** The factories that Hadoop has for these schemes. Each scheme has a resource in this jar. */
    static final Map<String, String> FACTORIES = Map.of("s3a", "org.apache.hadoop.fs.s3a.commit.S3ACommitterFactory",
            "abfs", "org.apache.hadoop.fs.azurebfs.commit.AzureManifestCommitterFactory");

    private static final String FACTORY_SETTING = "mapreduce.outputcommitter.factory.scheme.";
    private static final String S3A_COMMITTER = "fs.s3a.committer.name";
    private static final String SPARK_COMMIT_PROTOCOL = "org.apache.spark.internal.io.FileCommitProtocol";

    private static final Set<String> SEEN_SCHEMES = new HashSet<>();

    private Committers() {}

    static synchronized void replaceDefault(String scheme) {
        if (!FACTORIES.containsKey(scheme) || !SEEN_SCHEMES.add(scheme)) {
            return;
        }
        try {
            // This adds the defaults of MapReduce, which must come first.
            Class.forName("org.apache.hadoop.mapred.JobConf");
        } catch (ClassNotFoundException error) {
            // Without MapReduce there are no committers.
            return;
        }
        if (FACTORIES.get(scheme).equals(new Configuration().getTrimmed(FACTORY_SETTING + scheme))) {
            Configuration.addDefaultResource("citius-committer-" + scheme + ".xml");
        }
    }

    /** Throws if a job asks for a committer that needs the store's own file system. */
    static void checkUsable(Path output, Configuration conf) throws IOException {
        String scheme = output.toUri().getScheme();
        String wanted = conf.getTrimmed(S3A_COMMITTER, "");
        if (scheme.equals("s3a") && !wanted.isEmpty() && !wanted.equals("file")) {
            throw new IOException("S3A's committer '" + wanted + "' cannot write " + output + " through Citius: set "
                    + S3A_COMMITTER + "=file, or run this job without Citius in fs.s3a.impl");
        }
    }

    /** Spark deletes what a job overwrites before it makes the job's committer, so a refusal must come here already. */
    static void checkDelete(Path output, Configuration conf) throws IOException {
        String scheme = output.toUri().getScheme();
        if (!FACTORIES.containsKey(scheme) || !Callers.include(SPARK_COMMIT_PROTOCOL)) {
            return;
        }
        checkUsable(output, conf);
        if (FACTORIES.get(scheme).equals(conf.getTrimmed(FACTORY_SETTING + scheme))) {
            throw new IOException(FACTORIES.get(scheme) + " cannot write " + output + " through Citius: set " + FACTORY_SETTING
                    + scheme + "=org.citius.hadoop.CitiusCommitterFactory");
        }
    }
}
