package org.citius.flink;

import java.io.IOException;
import java.io.InputStream;
import java.io.OutputStream;
import java.nio.charset.StandardCharsets;
import java.util.UUID;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.configuration.GlobalConfiguration;
import org.apache.flink.core.fs.FileSystem;
import org.apache.flink.core.fs.Path;
import org.apache.flink.core.plugin.PluginManager;
import org.apache.flink.core.plugin.PluginUtils;

/** Loads settings and plugins as Flink's servers do. Neither the jar nor Hadoop is on the class path. */
final class Installation {
    static final Configuration SETTINGS = GlobalConfiguration.loadConfiguration();
    private static final PluginManager PLUGINS = PluginUtils.createPluginManagerFromRootFolder(SETTINGS);

    static {
        load(SETTINGS);
    }

    private Installation() {}

    static void load(Configuration settings) {
        FileSystem.initialize(settings, PLUGINS);
    }

    static Path newPath() {
        return new Path(System.getenv("CITIUS_URI") + "/flink/" + UUID.randomUUID());
    }

    static FileSystem fs() throws IOException {
        return newPath().getFileSystem();
    }

    private static FileSystem fsOf(Path path) throws IOException {
        return path.toUri().getScheme() == null ? fs() : path.getFileSystem();
    }

    static void write(Path path, String text) throws IOException {
        try (OutputStream out = fsOf(path).create(path, FileSystem.WriteMode.OVERWRITE)) {
            out.write(text.getBytes(StandardCharsets.UTF_8));
        }
    }

    static String read(Path path) throws IOException {
        try (InputStream in = fsOf(path).open(path)) {
            return new String(in.readAllBytes(), StandardCharsets.UTF_8);
        }
    }
}
