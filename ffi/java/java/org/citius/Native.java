package org.citius;

import java.io.IOException;
import java.io.InputStream;
import java.lang.ref.Cleaner;
import java.nio.ByteBuffer;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardCopyOption;
import java.util.function.BooleanSupplier;

/**
 * The functions of libcitius. Clients, listings, files, mappings and writers are numbers, which are valid until
 * {@link #release}; after that, calls with them fail. All functions can be called from any thread.
 */
final class Native {
    /** Changes with the native functions. */
    private static final int VERSION = 10;
    /** System property with the path of a library to load instead of the one in this jar. */
    private static final String LIBRARY_PROPERTY = "citius.library";
    private static final Cleaner CLEANER = Cleaner.create();
    /** Null unless the thread is in {@link Client#giveUpWhen}. */
    static final ThreadLocal<BooleanSupplier> SHOULD_GIVE_UP = new ThreadLocal<>();

    static {
        loadLibrary();
        if (version() != VERSION) {
            throw new UnsatisfiedLinkError("the native library has version " + version() + ", this jar needs " + VERSION
                    + ": remove the system property " + LIBRARY_PROPERTY + ", or set it to the library of this release");
        }
    }

    private Native() {}

    private static void loadLibrary() {
        String given = System.getProperty(LIBRARY_PROPERTY);
        if (given != null) {
            System.load(given);
            return;
        }
        String arch = System.getProperty("os.arch").equals("amd64") ? "x86_64" : System.getProperty("os.arch");
        String platform = System.getProperty("os.name").toLowerCase() + "-" + arch;
        try (InputStream library = Native.class.getResourceAsStream("/META-INF/native/" + platform + "/libcitius.so")) {
            if (library == null) {
                throw new UnsatisfiedLinkError("this jar was built without the native library for " + platform);
            }
            // Each class loader needs a file of its own. Once it is loaded, the file may go.
            Path file = Files.createTempFile("libcitius", ".so");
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

    /** A failed call, which {@link Client} turns into the exception that its user expects. */
    static final class Failure extends Exception {
        private static final long serialVersionUID = 1;

        final Failures.Reason reason;

        Failure(Failures.Reason reason, String message) {
            super(message, null, false, false);
            this.reason = reason;
        }
    }

    /** Called by the library. */
    private static void fail(int reason, String message) throws Failure {
        throw new Failure(Failures.Reason.values()[reason], message);
    }

    /** Called by the library while a call waits. */
    private static boolean shouldGiveUp() {
        BooleanSupplier question = SHOULD_GIVE_UP.get();
        return question != null && question.getAsBoolean();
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
            boolean asksStore, String immutable, boolean isHadoop) throws Failure;

    /** Whether the user of a client is built in, and was not given {@code --impersonate}. */
    static native boolean ignoresProxyUsers(long client) throws Failure;

    /** Returns the ordinal of a {@link Client.Answering}. */
    static native int probe(long client) throws Failure;

    /** Whether modes and ACLs do not apply to the user of a client. */
    static native boolean isSuperuser(long client) throws Failure;

    /** Forgets a client, listing, file or writer. A writer that was not completed discards its file. */
    static native void release(long handle);

    /** Returns the address of a client, file or mapping, which is its handle in C. */
    static native long pointer(long handle) throws Failure;

    /** Returns one {@link Metadata} entry, with the whole path as its name. */
    static native byte[] stat(long client, String path) throws Failure;

    /** Starts to list a directory. */
    static native long list(long client, String path) throws Failure;

    /** Returns the next {@link Metadata} entries in the order of their names; an empty array after the last. */
    static native byte[] nextPage(long listing) throws Failure;

    /** Returns all {@link Metadata} mounts. */
    static native byte[] mounts(long client) throws Failure;

    /** Creates a directory. The mode is as of {@link #initialMode}. */
    static native void mkdir(long client, String path, boolean parents, int mode) throws Failure;

    /** Returns the target of a symbolic link, or null for another kind of path. */
    static native String readLink(long client, String path) throws Failure;

    static native void load(long client, String path) throws Failure;

    static native void setPinned(long client, String path, boolean isPinned) throws Failure;

    static native void persist(long client, String path) throws Failure;

    /** Returns false if there is nothing at the path. */
    static native boolean delete(long client, String path, boolean recursive) throws Failure;

    /** Renames atomically. Without overwrite, fails if anything is at the new path. */
    static native void copy(long client, long file, String to, boolean overwrite, int mode, String writeType) throws Failure;

    static native void rename(long client, String from, String to, boolean overwrite) throws Failure;

    /** Waits until the output that jobs have committed to a directory is in its under-store. */
    static native void waitForCommit(long client, String path) throws Failure;

    /** Sets the permission bits. */
    static native void setMode(long client, String path, int mode) throws Failure;

    /**
     * Returns the permission bits for a new path, or {@link Client#NO_MODE}: the masked ones, or, if its directory has a default ACL,
     * the unmasked ones that the ACL allows.
     */
    static native int initialMode(long client, String path, boolean isDirectory, int masked, int unmasked) throws Failure;

    /** Returns the {@link Metadata} permissions that are in force at a path. */
    static native byte[] permissions(long client, String path) throws Failure;

    /** Changes both ACLs of a path at once. Null leaves one as it is. */
    static native void changeAcl(long client, String path, int kind, String access, String defaults) throws Failure;

    /** Throws unless the user of the client has these rights, which are a digit of a mode. */
    static native void access(long client, String path, int rights) throws Failure;

    /** Sets owner and group. Null leaves one as it is. */
    static native void setOwner(long client, String path, String owner, String group) throws Failure;

    /** Sets times, in milliseconds since 1970. A negative number leaves one as it is. */
    static native void setTimes(long client, String path, long modifiedMs, long accessedMs) throws Failure;

    /** Opens a file for reading. */
    static native long open(long client, String path) throws Failure;

    /** Returns the length of an open file in bytes. */
    static native long length(long file) throws Failure;

    static native int mountId(long file) throws Failure;

    /** Returns the ETag that the open version has in its bucket, or null. */
    static native String etagInStore(long file) throws Failure;

    /** Reads up to the given number of bytes, at most 1 MiB. Returns the number of bytes read, 0 at the end of the file. */
    static native int read(long file, long position, byte[] target, int offset, int length) throws Failure;

    /** As {@link #read}, into a direct buffer and without its limit. The position of the buffer does not matter. */
    static native int readDirect(long file, long position, ByteBuffer target, int offset, int length) throws Failure;

    /** Reads several ranges at the same time. Fails if the file ends within one. */
    static native void readRanges(long file, long[] positions, byte[][] targets, int[] offsets, int[] lengths)
            throws Failure;

    /** Returns the {@link Metadata} locations of the blocks that a range touches. */
    static native byte[] locations(long file, long start, long length) throws Failure;

    /** Maps a whole file. */
    static native long map(long file) throws Failure;

    /** Maps up to the given number of bytes, within one block. */
    static native long view(long file, long position, int length) throws Failure;

    static native long mappingSize(long mapping) throws Failure;

    /** Returns a buffer that must not be written to, nor be used after the mapping is released. */
    static native ByteBuffer buffer(long mapping, long offset, int length) throws Failure;

    /** Copies a file to a local one that has no name. */
    static native long copyToTemporary(long file) throws Failure;

    static native int descriptor(long temporary) throws Failure;

    /** Creates a file for writing in order. The mode is as of {@link #initialMode}. */
    static native long create(long client, String path, boolean overwrite, boolean parents, int mode, String writeType)
            throws Failure;

    /** Opens a file for writing anywhere. The start is the ordinal of a {@link Client.Start}. */
    static native long edit(long client, String path, int start, String writeType) throws Failure;

    static native long writtenLength(long writer) throws Failure;

    /** Reads such a file with its changes. Returns the number of bytes read. */
    static native int readWritten(long writer, long position, byte[] target) throws Failure;

    /** Cuts such a file. */
    static native void truncate(long writer, long length) throws Failure;

    /** Lets readers see the changes of a file, which stays open. */
    static native void publish(long writer) throws Failure;

    /** Keeps a copy of further writes in {@code TMPDIR}, so that a log survives a publication that fails. */
    static native void startSpooling(long writer) throws Failure;

    /** How often to call {@link #isLogDue}. */
    static native long logCheckIntervalMs();

    /** Whether the new bytes of a log have waited long enough, by the rule of the POSIX mount. */
    static native boolean isLogDue(long writer, long waitedMs) throws Failure;

    /** Publishes a log that is due. Unless it may restart the write, it waits for the under-store. */
    static native void publishLog(long writer, boolean mayRestart) throws Failure;

    /** Until the result is released, an exit of the process reports the file as discarded, and does not have status 0. */
    static native long failExit(String path) throws Failure;

    /** Writes bytes at a position, or at the end if that is negative. */
    static native void write(long writer, long position, byte[] source, int offset, int length) throws Failure;

    /** Completes a file, so that readers see it, and releases the writer. */
    static native void complete(long writer) throws Failure;

    /** Adds a lineage record, starts its command, and returns its id. */
    static native long lineageSubmit(long client, byte[] spec) throws Failure;

    /** Returns a record once its outputs are safe, or no bytes after this time. */
    static native byte[] lineageWait(long client, long id, long waitMs) throws Failure;

    static native byte[] lineage(long client, long id) throws Failure;

    static native byte[] lineages(long client) throws Failure;

    /** Starts to recompute the lost outputs of a record. */
    static native void lineageRecompute(long client, long id) throws Failure;

    static native void lineageRemove(long client, long id) throws Failure;
}
