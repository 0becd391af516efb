package org.citius.hadoop;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.io.InputStream;
import java.io.OutputStream;
import java.net.URI;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Paths;
import java.util.Map;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FileStatus;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;

/** The commands of docs/hadoop.md for Hadoop's own programs. They run in the current folder, which has the jar. */
final class GuideTests {
    private static FileSystem fs;

    @BeforeAll
    static void install() throws IOException {
        fs = FileSystem.get(URI.create("citius:///"), new Configuration());
        Files.createSymbolicLink(Files.createDirectories(Paths.get("share/hadoop")).resolve("mapreduce"),
                Paths.get(System.getenv("LIBRARIES")));
        Configuration site = new Configuration(false);
        site.set("hadoop.tmp.dir", "${user.dir}/tmp");
        site.set("mapreduce.jobtracker.staging.root.dir", "${user.dir}/staging");
        site.set("yarn.app.mapreduce.am.staging-dir", "${user.dir}/staging");
        site.set("mapreduce.client.progressmonitor.pollinterval", "100");
        Files.createDirectories(Paths.get("conf"));
        Files.copy(Paths.get("tests/core-site.xml"), Paths.get("conf/core-site.xml"));
        // A job prints its counters at this level.
        String logging = Files.readString(Paths.get("tests/log4j.properties")).replace("WARN", "INFO");
        Files.writeString(Paths.get("conf/log4j.properties"), logging);
        try (OutputStream out = Files.newOutputStream(Paths.get("conf/mapred-site.xml"))) {
            site.writeXml(out);
        }
    }

    /** Runs an example, and returns what it prints. */
    private static String run(String example) throws Exception {
        ProcessBuilder command = new ProcessBuilder("timeout", "300", "bash", "-e", System.getenv("GUIDE") + "/" + example);
        command.environment().putAll(Map.of("HADOOP_HOME", ".", "HADOOP_CONF_DIR", "conf"));
        Process process = command.redirectErrorStream(true).start();
        String printed = new String(process.getInputStream().readAllBytes(), StandardCharsets.UTF_8);
        assertEquals(0, process.waitFor(), printed);
        return printed;
    }

    private static String read(String path) throws IOException {
        try (InputStream in = fs.open(new Path(path))) {
            return new String(in.readAllBytes(), StandardCharsets.UTF_8);
        }
    }

    @Test
    void shellAndDistCp() throws Exception {
        Files.writeString(Files.createDirectory(Paths.get("photos")).resolve("cat.jpg"), "a cat");
        String printed = run("the-shell-and-distcp.sh");
        assertTrue(printed.endsWith("/backup/cat.jpg\n"), printed);
        assertEquals("a cat", read("/backup/cat.jpg"));
    }

    @Test
    void teraSort() throws Exception {
        String printed = run("mapreduce.sh");
        Matcher generated = Pattern.compile("CHECKSUM=(\\d+)").matcher(printed);
        assertTrue(generated.find(), printed);
        // TeraValidate adds a line for each record that is out of order.
        assertEquals("checksum\t" + Long.toHexString(Long.parseLong(generated.group(1))) + "\n", read("/tera/report/part-r-00000"));
        FileStatus[] parts = fs.globStatus(new Path("/tera/sorted/part-*"));
        assertEquals(2, parts.length);
        assertEquals(10_000_000, parts[0].getLen() + parts[1].getLen());
    }
}
