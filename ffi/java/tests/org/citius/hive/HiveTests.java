package org.citius.hive;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.io.IOException;
import java.io.OutputStream;
import java.nio.file.Files;
import java.nio.file.Paths;
import java.util.ArrayList;
import java.util.List;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.hive.conf.HiveConf;
import org.apache.hadoop.hive.ql.DriverFactory;
import org.apache.hadoop.hive.ql.IDriver;
import org.apache.hadoop.hive.ql.metadata.Hive;
import org.apache.hadoop.hive.ql.session.SessionState;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;

/** Hive with tables in Citius. Its driver, its metastore and Tez all run in this process. */
final class HiveTests {
    private static final String FOLDER = System.getenv("CITIUS_URI") + "/hive";

    private static IDriver driver;
    private static FileSystem fs;

    @BeforeAll
    static void start() throws IOException {
        startSession(new Configuration(false));
    }

    @AfterAll
    static void stopSession() throws IOException {
        driver.close();
        SessionState.get().close();
        Hive.closeCurrent();
    }

    /** The metastore outlives its sessions. */
    static void startSession(Configuration conf) throws IOException {
        String local = System.getProperty("user.dir");
        conf.set("javax.jdo.option.ConnectionURL", "jdbc:derby:memory:metastore;create=true");
        conf.set("datanucleus.schema.autoCreateAll", "true");
        conf.set("hive.metastore.schema.verification", "false");
        conf.set("hive.hmshandler.retry.attempts", "1");
        conf.set("hive.metastore.warehouse.dir", FOLDER + "/warehouse");
        conf.set("hadoop.tmp.dir", local + "/tmp");
        conf.set("hive.exec.scratchdir", local + "/scratch");
        conf.set("hive.user.install.directory", local + "/users");
        conf.set("hive.execution.engine", "tez");
        conf.set("hive.tez.container.size", "256");
        conf.set("hive.stats.column.autogather", "false");
        conf.set("tez.local.mode", "true");
        conf.set("tez.local.mode.without.network", "true");
        conf.set("tez.ignore.lib.uris", "true");
        conf.set("tez.runtime.optimize.local.fetch", "true");
        // On the class path, because parts of Hive read the settings by themselves.
        try (OutputStream out = Files.newOutputStream(Paths.get("tests/hive-site.xml"))) {
            conf.writeXml(out);
        }
        driver = DriverFactory.newDriver(SessionState.start(new HiveConf()).getConf());
        fs = new Path(FOLDER).getFileSystem(conf);
    }

    /** Runs statements, and returns the rows of the last one. */
    static List<String> run(String script) throws Exception {
        for (String statement : script.strip().split(";")) {
            driver.run(statement);
        }
        List<String> rows = new ArrayList<>();
        driver.getResults(rows);
        return rows;
    }

    @Test
    void exampleOfTheGuide() throws Exception {
        assertEquals(List.of("fr\t7", "jp\t5"), run(Files.readString(Paths.get(System.getenv("GUIDE"), "hive.sql"))));
        assertEquals(2, fs.globStatus(new Path(FOLDER, "visits/country=*/*")).length);
    }

    @Test
    void tableInTheWarehouseIsOverwritten() throws Exception {
        assertEquals(List.of("2\t50"), run("""
                CREATE EXTERNAL TABLE numbers (n INT) STORED AS PARQUET;
                INSERT INTO numbers VALUES (1), (2), (3);
                INSERT OVERWRITE TABLE numbers SELECT n * 10 FROM numbers WHERE n > 1;
                SELECT count(*), sum(n) FROM numbers"""));
        assertEquals(1, fs.globStatus(new Path(FOLDER, "warehouse/numbers/0*")).length);
    }
}
