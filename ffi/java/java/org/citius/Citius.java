package org.citius;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.ProviderMismatchException;

/**
 * What Citius can do beyond {@link Files}. Get a path with {@code Path.of(URI.create("citius:///data/file"))}; docs/libraries.md is the
 * guide. All methods throw a {@link ProviderMismatchException} for a path of another file system.
 */
public final class Citius {
    private Citius() {}

    /**
     * Maps a whole file, without copying it. The worker of this host first fetches what it lacks.
     *
     * @throws IOException also if no worker runs on this host, or the file does not fit into its memory
     */
    public static MappedFile map(Path file) throws IOException {
        try (ReadableFile opened = client(file).open(nameOf(file))) {
            return opened.map();
        }
    }

    /** Loads a file, or all files below a directory, into the cache, and waits for that. */
    public static void load(Path path) throws IOException {
        client(path).load(nameOf(path));
    }

    /** Keeps a file, or all present and future files below a directory, in the cache. They are loaded in the background. */
    public static void pin(Path path) throws IOException {
        client(path).setPinned(nameOf(path), true);
    }

    /** Removes the pin of a path. Its files stay cached until they are evicted. */
    public static void unpin(Path path) throws IOException {
        client(path).setPinned(nameOf(path), false);
    }

    /** Waits until the files at and below a path are in their under-store, whatever their {@link WriteType}. */
    public static void persist(Path path) throws IOException {
        client(path).persist(nameOf(path));
    }

    /** The lineage records of a path's cluster. */
    public static Lineages lineages(Path path) throws IOException {
        return client(path).lineages();
    }

    /** The connection of a path's file system. Only the close of that file system ends it. */
    public static Client client(Path path) throws IOException {
        return CitiusPath.of(path).client().borrow();
    }

    private static String nameOf(Path path) {
        return CitiusPath.of(path).name();
    }
}
