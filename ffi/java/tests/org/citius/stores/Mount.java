package org.citius.stores;

import java.io.ByteArrayInputStream;
import java.io.IOException;
import java.net.HttpURLConnection;
import java.net.URI;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Paths;
import java.util.ArrayList;
import java.util.List;
import java.util.UUID;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.RawLocalFileSystem;
import org.citius.tap.Tap;

/** A new directory in the store of the suite, a folder or a bucket. Other programs can fill it before it is mounted. */
public final class Mount implements AutoCloseable {
    private static final String STORE = System.getenv("STORE");
    private static final String S3_ENDPOINT = System.getenv("S3_ENDPOINT");
    /** Null until it is needed, as is the tap. */
    private static FileSystem bucket;
    /** All mounts pass this one tap, since Citius takes two addresses for two servers. */
    private static Tap tap;

    /** The mount point. */
    public final Path path;
    /** The directory without Citius: through S3A, or in the local file system. */
    public final Path direct;

    private final String uri;
    private boolean isAdded;
    private boolean isWatched;

    public Mount(String mountPoint) {
        this(mountPoint, STORE + "/" + UUID.randomUUID());
    }

    /** A directory within another one. */
    public Mount(String mountPoint, Mount outer, String name) {
        this(mountPoint, outer.uri + "/" + name);
    }

    private Mount(String mountPoint, String uri) {
        this.uri = uri;
        path = new Path("citius://" + mountPoint);
        direct = new Path(uri.replace("s3://", "s3a://"));
    }

    /** The setting that puts Citius in front of a bucket. */
    public static Configuration settingsOfGuide() throws IOException {
        String properties = Files.readString(Paths.get(System.getenv("GUIDE"), "keep-your-paths.xml"));
        Configuration conf = new Configuration(false);
        conf.addResource(new ByteArrayInputStream(("<configuration>" + properties + "</configuration>").getBytes(StandardCharsets.UTF_8)));
        return conf;
    }

    /** Sets up the real S3A. */
    public static Configuration withS3a(Configuration conf) {
        conf.set("fs.s3a.impl", "org.apache.hadoop.fs.s3a.S3AFileSystem");
        conf.set("fs.s3a.endpoint", S3_ENDPOINT);
        conf.set("fs.s3a.endpoint.region", "us-east-1");
        conf.set("fs.s3a.path.style.access", "true");
        conf.set("fs.s3a.access.key", "key");
        conf.set("fs.s3a.secret.key", "secret");
        conf.set("fs.s3a.fast.upload.buffer", "array");
        // The default of the newest S3A needs further parts of the SDK.
        conf.set("fs.s3a.input.stream.type", "classic");
        return conf;
    }

    /** The file system of {@link #direct}. */
    public FileSystem store() throws IOException {
        if (uri.startsWith("s3:")) {
            if (bucket == null) {
                // Hadoop's cache may have Citius for this bucket, and tests close what is in that cache.
                Configuration conf = withS3a(new Configuration());
                conf.setBoolean("fs.s3a.impl.disable.cache", true);
                bucket = direct.getFileSystem(conf);
            }
            return bucket;
        }
        FileSystem local = new RawLocalFileSystem();
        local.initialize(direct.toUri(), new Configuration());
        return local;
    }

    /** Writes files without Citius. Each one contains its name. */
    public void write(String... names) throws IOException {
        for (String name : names) {
            try (var out = store().create(new Path(direct, name))) {
                out.write(name.getBytes(StandardCharsets.UTF_8));
            }
        }
    }

    /** Puts an empty object into the bucket, with a key that S3A would not write. */
    public void putMarker(String key) throws IOException {
        URI url = URI.create(uri.replace("s3:/", S3_ENDPOINT) + "/" + key);
        HttpURLConnection request = (HttpURLConnection) url.toURL().openConnection();
        request.setRequestMethod("PUT");
        request.setRequestProperty("Content-Type", "application/x-directory");
        request.setDoOutput(true);
        request.getOutputStream().close();
        request.getInputStream().close();
    }

    /** The keys below the directory, without those of directory markers. */
    public List<String> keys() throws IOException {
        String[] place = uri.split("/", 4);
        URI url = URI.create(S3_ENDPOINT + "/" + place[2] + "?list-type=2&prefix=" + place[3] + "/");
        try (var in = url.toURL().openStream()) {
            Matcher keys = Pattern.compile("<Key>" + Pattern.quote(place[3]) + "/([^<]*[^</])</Key>")
                    .matcher(new String(in.readAllBytes(), StandardCharsets.UTF_8));
            return keys.results().map(key -> key.group(1)).toList();
        }
    }

    /** Records the requests of Citius to the bucket. Call it before {@link #add}, which then turns read-ahead off. */
    public Tap tap() throws IOException {
        isWatched = true;
        return sharedTap();
    }

    private static synchronized Tap sharedTap() throws IOException {
        if (tap == null) {
            tap = new Tap();
        }
        return tap;
    }

    /** Mounts the directory, unless it is mounted. */
    public void add(String... flags) throws IOException {
        if (isAdded) {
            return;
        }
        List<String> arguments = new ArrayList<>(List.of("add", path.toUri().getPath(), uri));
        if (uri.startsWith("s3:")) {
            arguments.addAll(sharedTap().mountOptions(!isWatched));
        } else {
            store().mkdirs(direct);
        }
        arguments.addAll(List.of(flags));
        run(arguments);
        isAdded = true;
    }

    /** Removes the mount. It can be added again. */
    @Override
    public void close() throws IOException {
        if (isAdded) {
            run(List.of("rm", path.toUri().getPath()));
            isAdded = false;
        }
    }

    /** Runs {@code citius mount}. */
    public static void run(List<String> arguments) throws IOException {
        ProcessBuilder command = new ProcessBuilder("citius", "mount").redirectErrorStream(true);
        command.command().addAll(arguments);
        Process process = command.start();
        String printed = new String(process.getInputStream().readAllBytes(), StandardCharsets.UTF_8);
        if (process.onExit().join().exitValue() != 0) {
            throw new IOException(printed);
        }
    }
}
