package org.citius.tables;

import java.io.IOException;
import java.nio.file.Path;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import org.apache.hadoop.conf.Configuration;
import org.apache.iceberg.Table;
import org.apache.iceberg.aws.s3.S3FileIO;
import org.apache.iceberg.catalog.TableIdentifier;
import org.apache.iceberg.jdbc.JdbcCatalog;
import org.citius.hadoop.CitiusFileSystem;
import org.citius.stores.InAndOut;
import org.junit.jupiter.api.io.TempDir;

/** Iceberg uses no Hadoop here. Its catalog is a database, and a job with Citius has the settings of {@code citius s3 env}. */
final class S3FileIoInAndOutTests extends InAndOut {
    private static final TableIdentifier NAME = TableIdentifier.of("lake", "numbers");

    @TempDir
    Path folder;
    private JdbcCatalog catalog;

    @Override
    protected String[] mountFlags() {
        return new String[] {"--sync-interval=0", "--option=immutable=*.parquet,*.avro"};
    }

    @Override
    protected void start(String location, Configuration settings) throws IOException {
        Map<String, String> properties = new HashMap<>(Map.of("uri", "jdbc:sqlite:" + folder.resolve("catalog"),
                "warehouse", location.replace("s3a:", "s3:"), "client.region", "us-east-1"));
        if (settings.get("fs.s3a.impl").equals(CitiusFileSystem.class.getName())) {
            Properties printed = new Properties();
            printed.load(new ProcessBuilder("citius", "s3", "env", "--for", "s3fileio").start().getInputStream());
            printed.stringPropertyNames().forEach(name -> properties.put(name, printed.getProperty(name)));
        } else {
            properties.putAll(Map.of("io-impl", S3FileIO.class.getName(), "s3.endpoint", settings.get("fs.s3a.endpoint"),
                    "s3.path-style-access", "true", "s3.access-key-id", "key", "s3.secret-access-key", "secret"));
        }
        catalog = new JdbcCatalog();
        catalog.initialize("test", properties);
    }

    @Override
    protected void stop() {
        catalog.close();
    }

    @Override
    protected void create() {
        catalog.createTable(NAME, IcebergTests.SCHEMA);
    }

    @Override
    protected void append(long id) throws Exception {
        IcebergTests.prepare(table(), id).call();
    }

    @Override
    protected void maintain() throws IOException {
        IcebergTests.maintain(table());
    }

    @Override
    protected List<Long> read() throws IOException {
        return IcebergTests.read(table());
    }

    private Table table() {
        return catalog.loadTable(NAME);
    }
}
