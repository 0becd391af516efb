package org.citius.hadoop;

import java.io.IOException;
import java.net.URI;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.core.fs.FileSystem;
import org.apache.flink.core.fs.FileSystemFactory;
import org.citius.Client;
import org.citius.Cluster;

/**
 * The Flink plugin for {@code citius://HOST:PORT/PATH}.
 *
 * <p>A plugin sees only its own jar and Flink. The classes whose names start with Flink must therefore not use Hadoop, and
 * all others must not use Flink.
 */
public final class FlinkFileSystemFactory implements FileSystemFactory {
    private Configuration settings = new Configuration();

    @Override
    public String getScheme() {
        return Cluster.SCHEME;
    }

    @Override
    public void configure(Configuration settings) {
        this.settings = settings;
    }

    @Override
    public FileSystem create(URI uri) throws IOException {
        Client client = HadoopFailures.cluster(uri, name -> settings.getString(name, null)).sharedClient();
        return new FlinkFileSystem(client, new Namespace(client), uri, null);
    }
}
