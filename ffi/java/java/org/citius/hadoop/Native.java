package org.citius.hadoop;

import java.io.IOException;
import java.io.InputStream;
import java.lang.ref.Cleaner;
import java.nio.ByteBuffer;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardCopyOption;

/**
 * The functions of the native library. Clients, listings, files and writers are numbers, which are valid until
 * {@link #release}; after that, calls with them throw an IOException. All functions can be called from any thread.
 */
final class Native {
    /** Changes with the native functions. */
    private static final int VERSION = 7;
    /** System property with the path of a library to load instead of the one in this jar. */
    private static final String LIBRARY_PROPERTY = "citius.library";
    private static final Cleaner CLEANER = Cleaner.create();

    static {
        load();
        if (version() != VERSION) {
            throw new UnsatisfiedLinkError("the native library has version " + version() + ", this jar needs " + VERSION
                    + ": remove the system property " + LIBRARY_PROPERTY + ", or set it to the library of this release");
        }
    }

    private Native() {}

    private static void load() {
        String given = System.getProperty(LIBRARY_PROPERTY);
        if (given != null) {
            System.load(given);
            return;
        }
        String arch = System.getProperty("os.arch").equals("amd64") ? "x86_64" : System.getProperty("os.arch");
        String platform = System.getProperty("os.name").toLowerCase() + "-" + arch;
        try (InputStream library = Native.class.getResourceAsStream("/META-INF/native/" + platform + "/libcitius_java.so")) {
            if (library == null) {
                throw new UnsatisfiedLinkError("citius-hadoop.jar was built without the native library for " + platform);
            }
            // Each class loader needs a file of its own. Once it is loaded, the file may go.
            Path file = Files.createTempFile("libcitius_java", ".so");
            try {
                Files.copy(library, file, StandardCopyOption.REPLACE_EXISTING);
                System.load(file.toString());
            } finally {
                Files.delete(file);
            }
        } catch (IOException error) {
            throw new UnsatisfiedLinkError("cannot extract the native library of Citius to java.io.tmpdir: " + error);
        }
    }

    /** Called by the library: throws the exception with this number, as in {@code src/error.rs}. */
    private static void fail(int exception, String message) throws IOException {
        throw Failures.of(exception, message);
    }

    /**
     * Releases a handle once its owner is unreachable, or when the result is cleaned. The owner must stay reachable during
     * each call with the handle, as it does in a synchronized method.
     */
    static Cleaner.Cleanable releaseWith(Object owner, long handle) {
        return CLEANER.register(owner, () -> release(handle));
    }

    private static native int version();

    /**
     * Connects to a cluster. What is null comes from the environment, as for the {@code citius} command. The time limits are
     * those of calls, of transfers and of connecting; a negative one stands for the default. A client that asks
     * the store is as consistent as the under-store, except for the files whose names match the immutable patterns.
     */
    static native long connect(String master, String home, String tokenFile, String actsFor, long[] timeoutsMs,
            boolean asksStore, String immutable) throws IOException;

    /** Whether the user of a client is built in, and was not given {@code --impersonate}. */
    static native boolean ignoresProxyUsers(long client) throws IOException;

    /** Whether modes and ACLs do not apply to the user of a client. */
    static native boolean isSuperuser(long client) throws IOException;

    /** Forgets a client, listing, file or writer. A writer that was not completed discards its file. */
    static native void release(long handle);

    /** Returns one {@link Record} entry, with the whole path as its name. */
    static native byte[] stat(long client, String path) throws IOException;

    /** Starts to list a directory. */
    static native long list(long client, String path) throws IOException;

    /** Returns the next {@link Record} entries in the order of their names; an empty array after the last. */
    static native byte[] nextPage(long listing) throws IOException;

    /** Returns all {@link Record} mounts. */
    static native byte[] mounts(long client) throws IOException;

    /** Creates a directory and its missing parents. Does nothing if it exists. The mode is as of {@link #initialMode}. */
    static native void mkdirs(long client, String path, int mode) throws IOException;

    /** Returns false if there is nothing at the path. */
    static native boolean delete(long client, String path, boolean recursive) throws IOException;

    /** Renames atomically. Without overwrite, throws FileAlreadyExistsException if anything is at the new path. */
    static native void rename(long client, String from, String to, boolean overwrite) throws IOException;

    /** Waits until the output that jobs have committed to a directory is in its under-store. */
    static native void waitForCommit(long client, String path) throws IOException;

    /** Sets the permission bits. */
    static native void setMode(long client, String path, int mode) throws IOException;

    /** The mode of a new path that gets its permission bits from the master. */
    static final int NO_MODE = -1;

    /**
     * Returns the permission bits for a new path, or {@link #NO_MODE}: the masked ones, or, if its directory has a default ACL,
     * the unmasked ones that the ACL allows.
     */
    static native int initialMode(long client, String path, boolean isDirectory, int masked, int unmasked) throws IOException;

    /** Returns the {@link Record} permissions that are in force at a path. */
    static native byte[] permissions(long client, String path) throws IOException;

    /** Changes both ACLs of a path at once; see {@link Acls}. Null leaves one as it is. */
    static native void changeAcl(long client, String path, int kind, String access, String defaults) throws IOException;

    /** Throws unless the user of the client has these rights, which are a digit of a mode. */
    static native void access(long client, String path, int rights) throws IOException;

    /** Sets owner and group. Null leaves one as it is. */
    static native void setOwner(long client, String path, String owner, String group) throws IOException;

    /** Sets times, in milliseconds since 1970. A negative number leaves one as it is. */
    static native void setTimes(long client, String path, long modifiedMs, long accessedMs) throws IOException;

    /** Opens a file for reading. */
    static native long open(long client, String path) throws IOException;

    /** Returns the length of an open file in bytes. */
    static native long length(long file) throws IOException;

    /** Reads up to the given number of bytes, at most 1 MiB. Returns the number of bytes read, 0 at the end of the file. */
    static native int read(long file, long position, byte[] target, int offset, int length) throws IOException;

    /** As {@link #read}, into a direct buffer and without its limit. The position of the buffer does not matter. */
    static native int readDirect(long file, long position, ByteBuffer target, int offset, int length) throws IOException;

    /** Reads several ranges at the same time. Throws EOFException if the file ends within one. */
    static native void readRanges(long file, long[] positions, byte[][] targets, int[] offsets, int[] lengths)
            throws IOException;

    /** Returns the {@link Record} locations of the blocks that a range touches. */
    static native byte[] locations(long file, long start, long length) throws IOException;

    /** Creates a file for writing. The mode is as of {@link #initialMode}. */
    static native long create(long client, String path, boolean overwrite, boolean parents, int mode, String writeType)
            throws IOException;

    /** Opens an existing file for writing. */
    static native long edit(long client, String path, String writeType) throws IOException;

    /** Cuts such a file. */
    static native void truncate(long writer, long length) throws IOException;

    /** Lets readers see the changes of a file, which stays open. */
    static native void publish(long writer) throws IOException;

    /** Appends bytes to a file. */
    static native void write(long writer, byte[] source, int offset, int length) throws IOException;

    /** Completes a file, so that readers see it, and releases the writer. */
    static native void complete(long writer) throws IOException;

    /** Adds a lineage record, starts its command, and returns its id. */
    static native long lineageSubmit(long client, byte[] spec) throws IOException;

    /** Returns a record once its outputs are safe, or no bytes after this time. */
    static native byte[] lineageWait(long client, long id, long waitMs) throws IOException;

    static native byte[] lineage(long client, long id) throws IOException;

    static native byte[] lineages(long client) throws IOException;

    /** Starts to recompute the lost outputs of a record. */
    static native void lineageRecompute(long client, long id) throws IOException;

    static native void lineageRemove(long client, long id) throws IOException;
}
