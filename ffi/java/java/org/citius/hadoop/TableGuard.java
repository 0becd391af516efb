package org.citius.hadoop;

import java.io.ByteArrayInputStream;
import java.io.ByteArrayOutputStream;
import java.io.EOFException;
import java.io.IOException;
import java.io.InputStream;
import java.net.URI;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Comparator;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import java.util.zip.GZIPInputStream;
import java.util.zip.ZipException;
import org.citius.Client;
import org.citius.Cluster;
import org.citius.FileInput;
import org.citius.Listing;
import org.citius.Metadata;

/**
 * Protects a table that records another form of its path than the caller's {@code citius://} path, such as {@code s3a://}.
 * A recorded location is a form of the table's path if it ends with the table's path within its mount. Otherwise the table is a
 * copy, such as a backup. DistCp may change any table, since it records no paths.
 *
 * <p>Budget: a change costs nothing unless its names fit a {@link TableFormat}. Each directory that may then be a table costs,
 * once in {@link #CHECK_INTERVAL}, one page of a listing, and if it is a table, the start of one metadata file. Only if that
 * file has no path are more read, up to {@link #FILES_MAX}. A table with another path costs a list of the mounts.
 */
final class TableGuard {
    private static final Duration CHECK_INTERVAL = Duration.ofMinutes(1);
    /** Batches of a stream can be empty, but by default every tenth file of its log has all paths. */
    private static final int FILES_MAX = 10;
    private static final int READ_BYTES_MAX = 64 << 10;
    private static final int PASSED_MAX = 4096;

    /** Scheme, authority and path. Iceberg's locations are not valid URIs, since it escapes nothing. */
    private static final Pattern LOCATION = Pattern.compile("(?:([a-zA-Z][a-zA-Z0-9+.-]*):)?(?://([^/]*))?(.*)", Pattern.DOTALL);
    /** The schemes of stores that the jar can serve. */
    private static final Set<String> STORE_SCHEMES = Set.of("s3a", "s3", "hdfs", "gs", "abfs", "abfss", "oss");

    /** When each table passed the check, by {@link System#nanoTime}. Shared, since each FileContext has a new file system. */
    private static final Map<List<Object>, Long> PASSED = new ConcurrentHashMap<>();

    private final Client client;
    private final boolean isCitius;
    /** Empty if the caller's paths have none. */
    private final String authority;

    /** Allows everything unless the file system has the scheme {@code citius}. */
    TableGuard(Client client, URI fileSystem) {
        this.client = client;
        this.isCitius = Cluster.SCHEME.equalsIgnoreCase(fileSystem.getScheme());
        this.authority = Objects.toString(fileSystem.getAuthority(), "");
    }

    /** Throws if a path within Citius must not be created, changed, deleted or renamed. A table as a whole may be. */
    void checkChange(String name) throws IOException {
        if (!isCitius) {
            return;
        }
        String[] names = name.split("/");
        for (int first = 1; first < names.length; first++) {
            for (TableFormat format : TableFormat.values()) {
                if (format.mayContain(names, first)) {
                    checkTable(format, String.join("/", Arrays.copyOf(names, first)), name);
                }
            }
        }
    }

    private void checkTable(TableFormat format, String table, String name) throws IOException {
        Long passed = PASSED.get(keyOf(format, table));
        if (passed != null && System.nanoTime() - passed < CHECK_INTERVAL.toNanos() || Callers.include(Callers.DISTCP)) {
            return;
        }
        String location = otherLocation(format, table, recordedPath(format, table + "/" + format.directory));
        if (location != null) {
            throw refusal("change", name, format, table, location);
        }
        if (PASSED.size() >= PASSED_MAX) {
            PASSED.clear();
        }
        PASSED.put(keyOf(format, table), System.nanoTime());
    }

    /**
     * Throws if a format's own library opens a metadata file, and would then do damage without any change through Citius. Spark
     * would find no rows. Iceberg's removal of orphans would list the recorded location, take the very file that it has opened
     * for an orphan, and delete it through the file system of that location. Costs one more read of the start of the file.
     */
    void checkOpen(String name) throws IOException {
        int slash = name.lastIndexOf('/');
        for (TableFormat format : TableFormat.values()) {
            int tableEnd = slash - format.directory.length() - 1;
            if (!isCitius || !name.startsWith("/" + format.directory, tableEnd)
                    || format.versionOf(name.substring(slash + 1)) < 0 || !Callers.include(format.library)) {
                continue;
            }
            String table = name.substring(0, tableEnd);
            String location = otherLocation(format, table, format.recordedPath(readStart(name)));
            if (location == null) {
                continue;
            }
            // The table may be newer than the last check of its directory.
            PASSED.remove(keyOf(format, table));
            // Iceberg itself refuses to remove files whose paths differ only in scheme or authority.
            if (format != TableFormat.ICEBERG || !parse(location).group(3).equals(table)) {
                throw refusal("open", name, format, table, location);
            }
        }
    }

    private List<Object> keyOf(TableFormat format, String table) {
        return List.of(client, authority, format, table);
    }

    /** The location of a table by a path that it records, if that is another form of the caller's path. Otherwise null. */
    private String otherLocation(TableFormat format, String table, String recorded) throws IOException {
        if (recorded == null) {
            return null;
        }
        Matcher parts = parse(recorded);
        boolean isOwnFileSystem = parts.group(1) == null
                || parts.group(1).equalsIgnoreCase(Cluster.SCHEME) && authority.equalsIgnoreCase(Objects.toString(parts.group(2), ""));
        if (isOwnFileSystem && table.equals(format.locationOf(parts.group(3), table))) {
            return null;
        }
        String path = format.locationOf(parts.group(3), withinMount(table));
        return path == null ? null : recorded.substring(0, parts.start(3)) + path;
    }

    private static Matcher parse(String location) {
        Matcher parts = LOCATION.matcher(location);
        if (!parts.matches()) {
            throw new AssertionError("every text is a location: " + location);
        }
        return parts;
    }

    private String withinMount(String name) throws IOException {
        int mountLength = 0;
        for (Metadata.Mount mount : client.mounts()) {
            if ((name + "/").startsWith(mount.path + "/")) {
                mountLength = Math.max(mountLength, mount.path.length());
            }
        }
        return name.substring(mountLength);
    }

    private IOException refusal(String action, String name, TableFormat format, String table, String location) {
        String scheme = Objects.toString(parse(location).group(1), "").toLowerCase(Locale.ROOT);
        String setting = STORE_SCHEMES.contains(scheme)
                ? ", and set fs." + scheme + ".impl=org.citius.hadoop.CitiusFileSystem to read and write it through Citius"
                : "";
        return new IOException("cannot " + action + " " + name + ": " + Cluster.SCHEME + "://" + authority + table + " is "
                + format.description + " that records its path as " + location + ". Under another form of that path, "
                + format.damage + ". Use the path " + location + setting);
    }

    // --- reading the metadata

    /** A path from the newest metadata file among the first entries of a directory. Null if there is none. */
    private String recordedPath(TableFormat format, String directory) throws IOException {
        List<String> files = firstNames(directory);
        boolean exists = !files.isEmpty();
        files.removeIf(file -> format.versionOf(file) < 0);
        if (exists && files.isEmpty() && format == TableFormat.ICEBERG) {
            // The files of a Hadoop catalog are listed after all manifests.
            String version = readStart(directory + "/version-hint.text").trim();
            if (version.matches("[0-9]{1,18}")) {
                files.addAll(List.of("v" + version + ".metadata.json", "v" + version + ".gz.metadata.json"));
            }
        }
        files.sort(Comparator.comparingLong(format::versionOf).reversed());
        for (String file : files.subList(0, Math.min(files.size(), FILES_MAX))) {
            String recorded = format.recordedPath(readStart(directory + "/" + file));
            if (recorded != null) {
                return recorded;
            }
        }
        return null;
    }

    /** Empty if the directory is missing or forbidden: a caller who cannot read a table's metadata cannot commit to it. */
    private List<String> firstNames(String directory) throws IOException {
        List<String> names = new ArrayList<>();
        try (Listing listing = client.list(directory)) {
            listing.nextPage().forEach(entry -> names.add(entry.name));
        } catch (IOException error) {
            if (!HadoopFailures.isMissingOrForbidden(error)) {
                throw error;
            }
        }
        return names;
    }

    /** The first text of a file, which may be compressed with gzip. Empty if the file is missing or forbidden. */
    private String readStart(String name) throws IOException {
        byte[] bytes = new byte[READ_BYTES_MAX];
        int length = 0;
        try (FileInput in = new FileInput(client.open(name))) {
            length = in.readNBytes(bytes, 0, bytes.length);
        } catch (IOException error) {
            if (!HadoopFailures.isMissingOrForbidden(error)) {
                throw error;
            }
        }
        return name.endsWith(".gz") || name.endsWith(".gz.metadata.json")
                ? decompressStart(new ByteArrayInputStream(bytes, 0, length))
                : new String(bytes, 0, length, StandardCharsets.UTF_8);
    }

    private static String decompressStart(InputStream compressed) throws IOException {
        ByteArrayOutputStream text = new ByteArrayOutputStream();
        byte[] buffer = new byte[4096];
        try (InputStream in = new GZIPInputStream(compressed)) {
            for (int count; text.size() < READ_BYTES_MAX && (count = in.read(buffer)) > 0;) {
                text.write(buffer, 0, count);
            }
        } catch (EOFException | ZipException error) {
            // Only the start of the file was read, or it is not a table's. The text so far is all that there is.
        }
        return text.toString(StandardCharsets.UTF_8);
    }
}
