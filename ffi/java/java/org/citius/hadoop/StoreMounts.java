package org.citius.hadoop;

import static org.citius.hadoop.Route.contains;
import static org.citius.hadoop.Route.move;

import java.io.IOException;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeSet;
import org.citius.Metadata;

/** The mounts of one store in one list of mounts. Their URIs are parsed once, for the {@link Route} of every call. */
final class StoreMounts {
    /** As of {@link Route#storeOf}. */
    final String store;

    private final List<Metadata.Mount> all;
    /** The best first. Between mounts of one prefix, the choice must be the same in every process, and in the S3 endpoint. */
    private final List<Metadata.Mount> own = new ArrayList<>();
    /** The path in the store at which each of those begins. */
    private final Map<Metadata.Mount, String> prefixes = new IdentityHashMap<>();
    /** The paths in the store at which a mount begins. All edges are among them. */
    private final Set<String> mountPoints = new TreeSet<>();

    /** Throws if the name of the store does not tell which server is meant. */
    StoreMounts(String store, List<Metadata.Mount> all) throws IOException {
        this.store = store;
        this.all = all;
        for (Metadata.Mount mount : all) {
            String[] parts = mount.uri.split("://|/", 3);
            if (mount.uri.contains("://") && Route.storeOf(parts[0], parts[1]).equals(store)) {
                own.add(mount);
                prefixes.put(mount, parts.length < 3 ? "/" : "/" + parts[2].replaceAll("^/+|/+$", ""));
            }
        }
        own.sort(Comparator.<Metadata.Mount>comparingInt(mount -> -prefixes.get(mount).length())
                .thenComparing(mount -> mount.isReadOnly).thenComparing(mount -> mount.path));
        keepOneServer();
        for (Metadata.Mount outer : own) {
            all.stream().filter(inner -> contains(outer.path, inner.path))
                    .forEach(inner -> mountPoints.add(move(inner.path, outer.path, prefixes.get(outer))));
        }
    }

    /** Returns null if the path in the store is not mounted. */
    Metadata.Mount mountOf(String path) {
        for (Metadata.Mount mount : own) {
            if (contains(prefixes.get(mount), path)) {
                String name = nameIn(mount, path);
                if (all.stream().noneMatch(inner -> inner.path.length() > mount.path.length() && contains(inner.path, name))) {
                    return mount;
                }
            }
        }
        return null;
    }

    /** The path in Citius that a mount gives to a path in the store. */
    String nameIn(Metadata.Mount mount, String path) {
        return move(path, prefixes.get(mount), mount.path);
    }

    Set<String> edgesBelow(String path) {
        Set<String> below = new TreeSet<>(mountPoints);
        below.removeIf(edge -> edge.equals(path) || !contains(path, edge) || mountOf(edge) == mountOf(Route.parentOf(edge)));
        return below;
    }

    /** Two servers can have buckets of one name. As in the S3 endpoint, the one that is mounted under that name is meant. */
    private void keepOneServer() throws IOException {
        String named = store.substring(store.indexOf("://") + 2);
        own.stream().filter(mount -> move(prefixes.get(mount), "/", named).equals(mount.path)).findFirst()
                .ifPresent(mount -> own.removeIf(other -> !other.server.equals(mount.server)));
        for (Metadata.Mount other : own) {
            if (!other.server.equals(own.get(0).server)) {
                throw new IOException("the mounts at " + own.get(0).path + " and " + other.path + " have " + store
                        + " on different servers: choose one with `citius mount add " + shellWord(named) + " "
                        + shellWord(store) + "`");
            }
        }
    }

    /** Quotes a name for a command that a message advises. */
    private static String shellWord(String text) {
        return text.matches("[\\w./:@-]+") ? text : "'" + text.replace("'", "'\\''") + "'";
    }
}
