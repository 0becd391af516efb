import java.io.File;
import java.io.OutputStream;
import java.nio.file.Files;
import java.nio.file.Path;
import org.apache.curator.test.TestingServer;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.hdfs.MiniDFSCluster;
import org.apache.hadoop.yarn.conf.YarnConfiguration;
import org.apache.hadoop.yarn.server.MiniYARNCluster;

/** Runs ZooKeeper, HDFS and YARN in the current folder. When they are ready, it writes their settings to conf/core-site.xml. */
public final class MiniCluster {
    private static final int NODES = 3;

    public static void main(String[] arguments) throws Exception {
        new TestingServer(2181, new File("zookeeper"));

        Configuration settings = new YarnConfiguration();
        settings.setBoolean(YarnConfiguration.YARN_MINICLUSTER_FIXED_PORTS, true);
        settings.setBoolean(YarnConfiguration.NM_DISK_HEALTH_CHECK_ENABLE, false);
        settings.setInt(YarnConfiguration.YARN_MINICLUSTER_NM_PMEM_MB, 8192);
        settings.set(YarnConfiguration.NM_ENV_WHITELIST, "PATH,JAVA_HOME,JDK_JAVA_OPTIONS,HADOOP_CONF_DIR");
        settings.set("yarn.scheduler.capacity.root.queues", "default");
        settings.set("yarn.scheduler.capacity.root.default.capacity", "100");
        new MiniDFSCluster.Builder(settings, new File("hdfs").getAbsoluteFile()).build().waitActive();

        MiniYARNCluster yarn = new MiniYARNCluster("yarn", NODES, 1, 1);
        yarn.init(settings);
        yarn.start();

        Path partial = Path.of("conf/partial");
        try (OutputStream out = Files.newOutputStream(partial)) {
            yarn.getConfig().writeXml(out);
        }
        Files.move(partial, Path.of("conf/core-site.xml"));
        Thread.currentThread().join();
    }
}
