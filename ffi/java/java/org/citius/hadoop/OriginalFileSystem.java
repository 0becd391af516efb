package org.citius.hadoop;

import java.io.FileNotFoundException;
import java.io.IOException;
import java.io.InterruptedIOException;
import java.net.URI;
import java.security.PrivilegedExceptionAction;
import java.util.Map;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.EtagSource;
import org.apache.hadoop.fs.FSDataInputStream;
import org.apache.hadoop.fs.FileStatus;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.FilterFileSystem;
import org.apache.hadoop.fs.LocatedFileStatus;
import org.apache.hadoop.fs.Options.Rename;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.PathFilter;
import org.apache.hadoop.fs.RemoteIterator;
import org.apache.hadoop.fs.UnsupportedFileSystemException;
import org.apache.hadoop.security.UserGroupInformation;
import org.apache.hadoop.util.ReflectionUtils;
import org.apache.hadoop.util.functional.FutureIO;
import org.citius.hadoop.FallbackContent.VersionMissing;

/**
 * The file system that would serve a store without Citius. It gets the paths that are not mounted, and the reads of a
 * {@link Fallback}.
 */
final class OriginalFileSystem extends FilterFileSystem {
    private static final String S3A = "org.apache.hadoop.fs.s3a.S3AFileSystem";
    /** For the schemes that have no default in Hadoop. */
    private static final Map<String, String> USUAL_CLASSES =
            Map.of("s3", S3A, "s3n", S3A, "oss", "org.apache.hadoop.fs.aliyun.oss.AliyunOSSFileSystem");

    private OriginalFileSystem(FileSystem fs) {
        super(fs);
    }

    static OriginalFileSystem open(URI uri, Configuration conf, UserGroupInformation user) throws IOException {
        FileSystem fs = ReflectionUtils.newInstance(classOf(uri, conf), conf);
        try {
            return user.doAs((PrivilegedExceptionAction<OriginalFileSystem>) () -> {
                fs.initialize(uri, conf);
                return new OriginalFileSystem(fs);
            });
        } catch (InterruptedException error) {
            Thread.currentThread().interrupt();
            throw new InterruptedIOException("interrupted while opening " + uri);
        }
    }

    private static Class<? extends FileSystem> classOf(URI uri, Configuration conf) throws IOException {
        String scheme = uri.getScheme();
        String setting = "fs.citius.original." + scheme;
        // Without the settings of the site and the job, which name Citius.
        Configuration defaults = new Configuration(false);
        defaults.setClassLoader(conf.getClassLoader());
        defaults.addResource("core-default.xml");
        String named = conf.getTrimmed(setting, USUAL_CLASSES.get(scheme));
        if (named != null) {
            defaults.set("fs." + scheme + ".impl", named);
        }
        String advice = "a path in " + uri + " is not mounted in Citius, and there is no other file system for it: mount it with"
                + " `citius mount add`, or put the store's own file system on the class path and name its class in " + setting;
        try {
            Class<? extends FileSystem> found = getFileSystemClass(scheme, defaults);
            if (!CitiusFileSystem.class.isAssignableFrom(found)) {
                return found;
            }
        } catch (UnsupportedFileSystemException | RuntimeException error) {
            throw new IOException(advice, error);
        }
        throw new IOException(advice);
    }

    /** Opens a file whose reads all fail unless it has this ETag. */
    FSDataInputStream openVersion(Path path, String etag) throws IOException {
        // One check at the open would not do: a stream sends a new request after a seek, or if its connection breaks.
        Configuration conf = fs.getConf();
        if (!fs.getClass().getName().equals(S3A) || !conf.getTrimmed("fs.s3a.change.detection.source", "etag").equalsIgnoreCase("etag")
                || !conf.getTrimmed("fs.s3a.change.detection.mode", "server").matches("(?i)server|client")) {
            throw new VersionMissing("only S3A with its change detection by ETag is known to stay with one version");
        }
        try {
            FileStatus status = fs.getFileStatus(path);
            String found = ((EtagSource) status).getEtag();
            if (found == null || !found.replace("\"", "").equals(etag)) {
                throw new VersionMissing("the file was replaced there");
            }
            return FutureIO.awaitFuture(fs.openFile(path).withFileStatus(status).build());
        } catch (FileNotFoundException error) {
            throw new VersionMissing("the file was removed there");
        }
    }

    // These two are protected, and so only a subclass can call them.

    @Override
    @SuppressWarnings("deprecation")
    public void rename(Path from, Path to, Rename... options) throws IOException {
        super.rename(from, to, options);
    }

    @Override
    public RemoteIterator<LocatedFileStatus> listLocatedStatus(Path path, PathFilter filter) throws IOException {
        return super.listLocatedStatus(path, filter);
    }
}
