package org.citius;

import java.io.IOException;
import java.io.InterruptedIOException;
import java.io.OutputStream;
import java.lang.ref.Cleaner;
import java.time.Duration;
import java.util.Objects;
import java.util.UUID;

/**
 * Writes a file, which readers see once it is closed or published. A stream that the program does not close discards the rest.
 * With {@code java.nio.file}, the program then does not exit with status 0.
 */
public final class WritableFile extends OutputStream {
    private static final long AT_END = -1;
    private static final long NO_HANDLE = 0;
    private static final int BUFFER_BYTES = 64 << 10;
    /** How long an overwrite waits for another writer of the path. */
    private static final Duration BUSY_TIMEOUT = Duration.ofSeconds(5);
    private static final Duration BUSY_INTERVAL = Duration.ofMillis(10);
    /** How many callers of close are inspected: enough for the streams that libraries wrap around this one. */
    private static final int CALLERS_MAX = 16;
    private static final String FLINK_SAFETY_NET = "org.apache.flink.core.fs.SafetyNetCloseableRegistry";

    private final Client client;
    private final String path;
    private final String writeType;
    private long writer;
    private Cleaner.Cleanable release;
    /** The path that is written. If it differs from path, the first publication renames the file. */
    private String stagingPath;
    private final byte[] buffer = new byte[BUFFER_BYTES];
    private int buffered;
    private volatile boolean isClosed;
    /** Whether the program has asked to publish the file while it is open. */
    private volatile boolean isLog;
    private boolean isSpooling;
    /** Whether the file was changed since it was last published. */
    private boolean hasChanges;
    private boolean wasPublished;
    private final long rightsChangesAtOpen = Client.RIGHTS_CHANGES.get();
    /** See {@link Native#failExit}. It outlives a stream that is garbage-collected. */
    private long exitFailure = NO_HANDLE;

    private WritableFile(Client client, long writer, String path, String stagingPath, String writeType) {
        this.client = client;
        this.writer = writer;
        this.release = Native.releaseWith(this, writer);
        this.path = path;
        this.stagingPath = stagingPath;
        this.writeType = writeType;
    }

    /**
     * Creates a file. A write type of null stands for the default.
     *
     * <p>Citius allows one writer for a path, but programs expect that an overwrite succeeds. It therefore waits for the
     * other writer. If that takes too long, as after the crash of a task, it writes a hidden file and renames it when it is
     * published, which aborts the other writer.
     */
    static WritableFile create(Client client, String path, boolean overwrite, boolean parents, int mode, String writeType)
            throws IOException {
        long start = System.nanoTime();
        do {
            try {
                long writer = Native.create(client.handle(), path, overwrite, parents, mode, writeType);
                return new WritableFile(client, writer, path, path, writeType);
            } catch (Native.Failure failure) {
                if (!overwrite || failure.reason != Failures.Reason.FILE_BUSY) {
                    throw ofCreate(client, path, failure);
                }
            }
            try {
                Thread.sleep(BUSY_INTERVAL.toMillis());
            } catch (InterruptedException error) {
                Thread.currentThread().interrupt();
                throw new InterruptedIOException("interrupted while waiting for another writer of " + path);
            }
        } while (System.nanoTime() - start < BUSY_TIMEOUT.toNanos());
        String hidden = path.substring(0, path.lastIndexOf('/')) + "/.overwrite." + UUID.randomUUID();
        long writer = client.call(path, () -> Native.create(client.handle(), hidden, false, parents, mode, writeType));
        return new WritableFile(client, writer, path, hidden, writeType);
    }

    static WritableFile edit(Client client, String path, Client.Start start, String writeType) throws IOException {
        try {
            return new WritableFile(client, Native.edit(client.handle(), path, start.ordinal(), writeType), path, path, writeType);
        } catch (Native.Failure failure) {
            throw start == Client.Start.NEW ? ofCreate(client, path, failure) : client.exception(path, failure);
        }
    }

    /** To an exclusive create, a file that another writer has open exists. */
    private static IOException ofCreate(Client client, String path, Native.Failure failure) {
        boolean isBusy = failure.reason == Failures.Reason.FILE_BUSY;
        return client.failures.of(isBusy ? Failures.Reason.ALREADY_EXISTS : failure.reason, path, failure.getMessage());
    }

    /** Makes all bytes so far durable and visible, by writing the whole file anew. */
    public synchronized void publish() throws IOException {
        checkOpen();
        writeBuffer();
        if (stagingPath.equals(path)) {
            client.run(path, () -> Native.publish(writer));
        } else {
            leaveStagingPath();
        }
        isLog = true;
        notePublished();
        spoolIfLog();
    }

    /**
     * Has the bytes so far published in the background, as the POSIX mount does with an open log, or when Java exits. Never
     * waits or fails. If they cannot be stored, {@link #publish} and {@link #close} fail.
     */
    public void publishLater() {
        isLog = true;
        if (!isClosed) {
            OpenLogs.add(this);
        }
    }

    /** Publishes the bytes that have waited this long since {@link #publishLater}, if that is long enough. */
    synchronized void publishIfDue(Duration waited) throws IOException {
        if (isClosed || wasPublished && !hasChanges) {
            OpenLogs.remove(this);
        } else if (!stagingPath.equals(path)) {
            publish();
        } else if (client.call(path, () -> Native.isLogDue(writer, waited.toMillis()))) {
            spoolIfLog();
            writeBuffer();
            client.run(path, () -> Native.publishLog(writer, mayRestart()));
            notePublished();
        }
    }

    /** Publishes the bytes that still wait since {@link #publishLater}. If it cannot, Java does not exit with status 0. */
    synchronized void publishAtExit() throws IOException {
        if (!isClosed) {
            failExitUntilPublished();
            publish();
        }
    }

    /** Rights that were set on a new file belong to its write until that is published, and another write would lack them. */
    private boolean mayRestart() {
        return wasPublished || Client.RIGHTS_CHANGES.get() == rightsChangesAtOpen;
    }

    /** Completes the hidden file, renames it, and goes on at its end. */
    private void leaveStagingPath() throws IOException {
        try {
            client.run(path, () -> Native.complete(writer));
            client.rename(stagingPath, path, true);
            stagingPath = path;
            writer = client.call(path, () -> Native.edit(client.handle(), path, Client.Start.EXISTING.ordinal(), writeType));
        } finally {
            // After a failure, this leaves a handle with which all calls fail, including the close.
            release.clean();
        }
        release = Native.releaseWith(this, writer);
    }

    private void beginChange() throws IOException {
        checkOpen();
        // Hadoop and Flink abandon the streams of tasks that they repeat, so an unclosed stream is no failure of the job.
        if (!hasChanges && client.failures == Failures.JDK) {
            failExitUntilPublished();
        }
        hasChanges = true;
    }

    private void failExitUntilPublished() throws IOException {
        if (exitFailure == NO_HANDLE) {
            exitFailure = client.call(path, () -> Native.failExit(path));
        }
    }

    private void notePublished() {
        hasChanges = false;
        wasPublished = true;
        endWaiting();
    }

    /** No bytes wait for a publication any more, or the program knows their fate. */
    private void endWaiting() {
        if (isLog) {
            OpenLogs.remove(this);
        }
        if (exitFailure != NO_HANDLE) {
            Native.release(exitFailure);
            exitFailure = NO_HANDLE;
        }
    }

    /** The length with all changes, in bytes. */
    public synchronized long size() throws IOException {
        checkOpen();
        return client.call(path, () -> Native.writtenLength(writer)) + buffered;
    }

    /** Cuts a file from {@link Client#edit}, or extends it with zeros. */
    public synchronized void setSize(long size) throws IOException {
        change(() -> Native.truncate(writer, size));
    }

    /** Writes to any position of a file from {@link Client#edit}. A gap before it reads as zeros. */
    synchronized void write(long position, byte[] source, int offset, int length) throws IOException {
        change(() -> Native.write(writer, position, source, offset, length));
    }

    /** Reads a file from {@link Client#edit} with its changes. Returns the number of bytes, which is 0 at its end. */
    synchronized int read(long position, byte[] target) throws IOException {
        checkOpen();
        writeBuffer();
        return client.call(path, () -> Native.readWritten(writer, position, target));
    }

    private void change(Client.Action action) throws IOException {
        beginChange();
        writeBuffer();
        client.run(path, action);
    }

    @Override
    public synchronized void write(int value) throws IOException {
        beginChange();
        if (buffered == buffer.length) {
            spoolIfLog();
            writeBuffer();
        }
        buffer[buffered++] = (byte) value;
    }

    @Override
    public synchronized void write(byte[] source, int offset, int length) throws IOException {
        Objects.checkFromIndexSize(offset, length, source.length);
        beginChange();
        if (length >= buffer.length - buffered) {
            spoolIfLog();
            writeBuffer();
        }
        if (length >= buffer.length) {
            client.run(path, () -> Native.write(writer, AT_END, source, offset, length));
        } else {
            System.arraycopy(source, offset, buffer, buffered, length);
            buffered += length;
        }
    }

    @Override
    public synchronized void flush() throws IOException {
        checkOpen();
    }

    @Override
    public synchronized void close() throws IOException {
        if (isClosed) {
            return;
        }
        if (client.failures != Failures.JDK && isClosedAsLeak()) {
            discard();
            throw new IOException(path + " is discarded, because the program did not close it");
        }
        isClosed = true;
        endWaiting();
        try {
            writeBuffer();
            client.run(path, () -> Native.complete(writer));
        } finally {
            release.clean();
        }
        if (!stagingPath.equals(path)) {
            client.rename(stagingPath, path, true);
        }
    }

    /**
     * Whether close is called to clean up after the program: by a finalizer, or by Flink when a task ends. Neither knows
     * whether the file is complete, and only the stack tells them from the program. With {@code java.nio.file}, every close
     * counts, as on a local disk.
     */
    private static boolean isClosedAsLeak() {
        return StackWalker.getInstance().walk(callers -> callers.limit(CALLERS_MAX).anyMatch(
                caller -> caller.getClassName().startsWith(FLINK_SAFETY_NET) || caller.getMethodName().equals("finalize")));
    }

    /** Discards the file. Returns false, and does nothing, if it was closed or discarded before. */
    public synchronized boolean discard() {
        boolean wasOpen = !isClosed;
        isClosed = true;
        endWaiting();
        release.clean();
        return wasOpen;
    }

    private void writeBuffer() throws IOException {
        if (buffered > 0) {
            int length = buffered;
            buffered = 0;
            client.run(path, () -> Native.write(writer, AT_END, buffer, 0, length));
        }
    }

    /** This is put off until it is needed: a file that is closed right after its flush, as Parquet's are, needs no local copy. */
    private void spoolIfLog() throws IOException {
        if (isLog && !isSpooling && mayRestart()) {
            client.run(path, () -> Native.startSpooling(writer));
            isSpooling = true;
        }
    }

    private void checkOpen() throws IOException {
        if (isClosed) {
            throw new IOException(path + ": the stream was closed");
        }
    }
}
