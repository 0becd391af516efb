package org.citius.hadoop;

import java.io.IOException;
import java.util.Locale;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import org.citius.Metadata;

/**
 * Where a path of a store is in Citius, according to one list of mounts. This class does no I/O.
 *
 * <pre>
 * /lake        s3://bucket        s3a://bucket/a        /lake/a
 * /team        s3://bucket/team   s3a://bucket/team/a   /team/a      the longest prefix wins
 * /lake/logs   gs://logs          s3a://bucket/logs/a   not mounted  another store hides it in /lake
 * </pre>
 *
 * <p>An <em>edge</em> is a path that has another mount than its parent, as {@code /team} and {@code /logs} above. Paths are
 * absolute, and only the root ends with a slash.
 */
final class Route {
    static final String S3 = "s3";
    static final String HDFS = "hdfs";
    static final int HDFS_PORT = 8020;
    private static final String AZURE = "az";
    /** Schemes that name the same stores as another one. */
    private static final Map<String, String> SYNONYMS = Map.of("s3a", S3, "s3n", S3, "gcs", "gs",
            "abfs", AZURE, "abfss", AZURE, "wasb", AZURE, "wasbs", AZURE, "azure", AZURE);

    /** The path within the store. */
    final String path;
    /** Null if the path is not mounted, as is the name. */
    final Metadata.Mount mount;
    /** The path within Citius. */
    final String name;
    /** Whether the list of mounts may be outdated, so that each answer must show that it is from this mount. */
    final boolean isAssumed;

    private final StoreMounts mounts;

    Route(StoreMounts mounts, String path, boolean isAssumed) {
        this.mounts = mounts;
        this.path = path;
        this.isAssumed = isAssumed;
        mount = mounts.mountOf(path);
        name = mount == null ? null : mounts.nameIn(mount, path);
    }

    /** The one scheme that stands for all schemes of a kind of store. */
    static String kindOf(String scheme) {
        String lowerCase = scheme.toLowerCase(Locale.ROOT);
        return SYNONYMS.getOrDefault(lowerCase, lowerCase);
    }

    /** A text that is equal for all ways to write the URI of a bucket, a container or a name node. */
    static String storeOf(String scheme, String authority) {
        String kind = kindOf(scheme);
        String place = authority == null ? "" : authority.toLowerCase(Locale.ROOT);
        if (kind.equals(AZURE)) {
            place = place.replace(".blob.", ".dfs.");
        } else {
            place = place.substring(place.lastIndexOf('@') + 1);
        }
        if (kind.equals(HDFS) && !place.matches(".*:[0-9]+")) {
            place += ":" + HDFS_PORT;
        }
        return kind + "://" + place;
    }

    boolean isMountPoint() {
        return mount != null && name.equals(mount.path);
    }

    boolean hasMountOf(Route other) {
        return Objects.equals(mount, other.mount);
    }

    /** The edges below this path, at any depth. */
    Set<String> edges() {
        return mounts.edgesBelow(path);
    }

    /** Throws unless the path and all below it have one mount, or none. */
    void checkNoEdges(String action) throws IOException {
        for (String edge : edges()) {
            throw new IOException("cannot " + action + " " + mounts.store + path + ", because a mount of Citius begins or ends at "
                    + edge + ": see `citius mount ls`, and " + action + " the parts on each side by themselves");
        }
    }

    /** Throws unless a rename to exactly this target stays within one mount, or outside of all. */
    void checkRename(Route target) throws IOException {
        if (!hasMountOf(target) || isMountPoint() || target.isMountPoint()) {
            throw new IOException("cannot rename " + mounts.store + path + " to " + target.path + " across the edge of a mount of"
                    + " Citius: copy and delete it, or mount a directory above both; see `citius mount ls`");
        }
        checkNoEdges("rename");
        target.checkNoEdges("replace");
    }

    static String parentOf(String path) {
        return path.substring(0, Math.max(1, path.lastIndexOf('/')));
    }

    static String childOf(String directory, String name) {
        return directory.equals("/") ? "/" + name : directory + "/" + name;
    }

    static boolean contains(String directory, String path) {
        return path.startsWith(directory)
                && (directory.length() == 1 || path.length() == directory.length() || path.charAt(directory.length()) == '/');
    }

    /** The path that one at or below a directory has if that directory is somewhere else. */
    static String move(String path, String from, String to) {
        return path.equals(from) ? to : childOf(to, path.substring(childOf(from, "").length()));
    }
}
