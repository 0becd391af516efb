package org.citius.hadoop;

import java.net.URI;
import java.net.URISyntaxException;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/** The formats of tables that record whole paths: where their metadata is, and how to find a path in it. */
enum TableFormat {
    /** {@code TABLE/metadata/v3.metadata.json} or {@code 00003-UUID.metadata.json} has the location of the table. */
    ICEBERG("an Iceberg table", "org.apache.iceberg.", "metadata", "v?([0-9]{1,18})(?:[-.].*)?\\.metadata\\.json(?:\\.gz)?",
            "location", "/*", "the removal of orphan files would delete live files"),
    /** {@code TABLE/_spark_metadata/3} or {@code 9.compact} has the URIs of data files, which may be in partitions. */
    SPARK_STREAM("the output of a Spark stream", "org.apache.spark.sql.execution.streaming.", "_spark_metadata",
            "([0-9]{1,18})(?:\\.compact)?", "path", "(?:/[^/=]*=[^/]*)*/[^/]+", "readers would miss rows");

    private static final Pattern JSON_ESCAPE = Pattern.compile("\\\\(?:u(\\p{XDigit}{4})|(.))");

    final String description;
    /** The package of the classes that read the metadata. */
    final String library;
    /** The name of the directory in a table that has its metadata. */
    final String directory;
    /** What happens if a table is used under two forms of its path. */
    final String damage;

    private final Pattern fileName;
    private final Pattern field;
    /** Matches what follows the table's directory in a recorded path. */
    private final String suffix;

    TableFormat(String description, String library, String directory, String fileName, String field, String suffix,
            String damage) {
        this.description = description;
        this.library = library;
        this.directory = directory;
        this.fileName = Pattern.compile(fileName);
        this.field = Pattern.compile("\"" + field + "\"\\s*:\\s*\"((?:[^\"\\\\]++|\\\\.)*+)\"");
        this.suffix = suffix;
        this.damage = damage;
    }

    /**
     * Whether a path may be in a table, if its names from {@code first} on are those below the table's directory. Names alone
     * decide, so that other paths cost no request.
     */
    boolean mayContain(String[] names, int first) {
        if (names[first].equals(directory)) {
            return true;
        }
        if (this == ICEBERG) {
            return names[first].equals("data");
        }
        for (int i = 0; i < names.length; i++) {
            // Jobs stage their output in hidden directories, and streams do not.
            boolean isHidden = names[i].startsWith("_") || names[i].startsWith(".");
            boolean isOutput = names[i].contains("=") || i == names.length - 1 && names[i].startsWith("part-");
            if (i < first ? isHidden : !isOutput) {
                return false;
            }
        }
        // Otherwise each partition would cost a request. The log of a stream that writes into one is still protected.
        return !names[first - 1].contains("=");
    }

    /** The number of a metadata file, which grows with each commit. Negative for another file. */
    long versionOf(String name) {
        Matcher version = fileName.matcher(name);
        return version.matches() ? Long.parseLong(version.group(1)) : -1;
    }

    /** The first path in the text of a metadata file, without any escapes. Null if there is none. */
    String recordedPath(String text) {
        Matcher found = field.matcher(text);
        if (!found.find()) {
            return null;
        }
        String path = JSON_ESCAPE.matcher(found.group(1)).replaceAll(escape -> Matcher.quoteReplacement(
                escape.group(1) == null ? escape.group(2) : Character.toString(Integer.parseInt(escape.group(1), 16))));
        if (this == ICEBERG) {
            return path;
        }
        try {
            URI uri = new URI(path);
            return (uri.getScheme() == null ? "" : uri.getScheme() + ":") + uri.getSchemeSpecificPart();
        } catch (URISyntaxException error) {
            return null;
        }
    }

    /** The location of the table that has recorded a path, if that location has this ending. Otherwise null. */
    String locationOf(String recorded, String ending) {
        Matcher found = Pattern.compile(Pattern.quote(ending) + "(?=" + suffix + "$)").matcher(recorded);
        return found.find() ? recorded.substring(0, found.end()) : null;
    }
}
