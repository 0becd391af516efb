package org.citius.hadoop;

import java.io.IOException;
import java.net.URI;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.List;
import java.util.ServiceLoader;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.configuration.CoreOptions;
import org.apache.flink.core.fs.FileSystem;
import org.apache.flink.core.fs.FileSystemFactory;
import org.apache.flink.core.fs.PluginFileSystemFactory;
import org.apache.flink.core.fs.UnsupportedFileSystemSchemeException;
import org.apache.flink.core.plugin.PluginUtils;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * The file system that would serve a store in Flink without Citius. Flink forgets the factories that lose a scheme, so this
 * looks for them as Flink does: on its class path, in its plugins, and last in Hadoop.
 */
final class FlinkOriginal {
    private static final Logger LOG = LoggerFactory.getLogger(FlinkOriginal.class);
    private static final String HADOOP_FACTORY = "org.apache.flink.runtime.fs.hdfs.HadoopFsFactory";

    /** Null until it is needed. Loaded once, because each load makes new class loaders. */
    private static List<FileSystemFactory> factories;

    private final URI uri;
    private final Configuration settings;
    private boolean isSearched;
    /** Null if there is none. */
    private FileSystem fs;

    FlinkOriginal(URI uri, Configuration settings) {
        this.uri = uri;
        this.settings = settings;
    }

    static IOException missing(URI path) {
        return new IOException("a path in " + path.getScheme() + "://" + path.getAuthority() + " is not mounted in Citius, and"
                + " Flink has no other file system for it: mount it with `citius mount add`, or install the store's own plugin");
    }

    FileSystem get() throws IOException {
        if (!isInstalled()) {
            throw missing(uri);
        }
        return fs;
    }

    synchronized boolean isInstalled() throws IOException {
        if (!isSearched) {
            fs = open();
            isSearched = true;
        }
        return fs != null;
    }

    private FileSystem open() throws IOException {
        FileSystemFactory factory = factories(settings).stream().filter(found -> found.getScheme().equals(uri.getScheme()))
                .max(Comparator.comparing(this::priorityOf)).orElseGet(FlinkOriginal::hadoopFactory);
        if (factory == null) {
            return null;
        }
        factory.configure(settings);
        try {
            return PluginFileSystemFactory.of(factory).create(uri);
        } catch (UnsupportedFileSystemSchemeException error) {
            LOG.debug("Hadoop has no file system for {}", uri, error);
            return null;
        }
    }

    private int priorityOf(FileSystemFactory factory) {
        return settings.getOptional(CoreOptions.fileSystemFactoryPriority(uri.getScheme(), factory.getClass().getName()))
                .orElse(factory.getPriority());
    }

    private static synchronized List<FileSystemFactory> factories(Configuration settings) {
        if (factories == null) {
            List<FileSystemFactory> found = new ArrayList<>();
            ServiceLoader.load(FileSystemFactory.class, FileSystem.class.getClassLoader()).forEach(found::add);
            PluginUtils.createPluginManagerFromRootFolder(settings).load(FileSystemFactory.class).forEachRemaining(found::add);
            found.removeIf(factory -> factory.getClass().getPackageName().equals(FlinkOriginal.class.getPackageName()));
            factories = found;
        }
        return factories;
    }

    /** Null if Flink runs without Hadoop. */
    private static FileSystemFactory hadoopFactory() {
        try {
            ClassLoader flink = FileSystem.class.getClassLoader();
            flink.loadClass("org.apache.hadoop.fs.FileSystem");
            return flink.loadClass(HADOOP_FACTORY).asSubclass(FileSystemFactory.class).getConstructor().newInstance();
        } catch (ReflectiveOperationException error) {
            LOG.debug("Flink has no Hadoop", error);
            return null;
        }
    }
}
