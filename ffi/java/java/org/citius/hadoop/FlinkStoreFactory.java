package org.citius.hadoop;

import java.io.IOException;
import java.net.URI;
import java.util.Arrays;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.core.fs.FileSystem;
import org.apache.flink.core.fs.FileSystemFactory;
import org.citius.Client;
import org.citius.Cluster;

/**
 * The Flink plugin for a store's own URIs. Flink wants a class for each scheme, and registers every one that it finds. So a
 * factory claims its scheme only if {@code fs.citius.schemes} lists it.
 */
public abstract class FlinkStoreFactory implements FileSystemFactory {
    private final String scheme;
    private Configuration settings = new Configuration();

    private FlinkStoreFactory(String scheme) {
        this.scheme = scheme;
    }

    @Override
    public void configure(Configuration settings) {
        this.settings = settings;
    }

    @Override
    public String getScheme() {
        // A list of YAML arrives in brackets.
        boolean isListed = Arrays.asList(settings.getString("fs.citius.schemes", "").split("\\W+")).contains(scheme);
        return isListed ? scheme : Cluster.SCHEME + "-unused-" + scheme;
    }

    /** Above the store's own plugin. */
    @Override
    public int getPriority() {
        return 1;
    }

    @Override
    public FileSystem create(URI uri) throws IOException {
        Cluster cluster = cluster();
        cluster.askStore();
        Client client = cluster.sharedClient();
        return new FlinkFileSystem(client, new Namespace(client, uri, cluster(), Fallback.of(cluster())), uri,
                new FlinkOriginal(uri, settings));
    }

    private Cluster cluster() throws IOException {
        return HadoopFailures.clusterOfStores(name -> settings.getString(name, null));
    }

    /** Serves {@code s3://}. */
    public static final class S3 extends FlinkStoreFactory {
        /** Called by Flink. */
        public S3() {
            super("s3");
        }
    }

    /** Serves {@code s3a://}. */
    public static final class S3a extends FlinkStoreFactory {
        /** Called by Flink. */
        public S3a() {
            super("s3a");
        }
    }

    /** Serves {@code hdfs://}. */
    public static final class Hdfs extends FlinkStoreFactory {
        /** Called by Flink. */
        public Hdfs() {
            super("hdfs");
        }
    }

    /** Serves {@code gs://}. */
    public static final class Gs extends FlinkStoreFactory {
        /** Called by Flink. */
        public Gs() {
            super("gs");
        }
    }

    /** Serves {@code abfs://}. */
    public static final class Abfs extends FlinkStoreFactory {
        /** Called by Flink. */
        public Abfs() {
            super("abfs");
        }
    }

    /** Serves {@code abfss://}. */
    public static final class Abfss extends FlinkStoreFactory {
        /** Called by Flink. */
        public Abfss() {
            super("abfss");
        }
    }

    /** Serves {@code oss://}. */
    public static final class Oss extends FlinkStoreFactory {
        /** Called by Flink. */
        public Oss() {
            super("oss");
        }
    }
}
