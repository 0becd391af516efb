package org.citius.hadoop;

import java.io.IOException;
import java.io.InterruptedIOException;
import java.io.OutputStream;
import java.lang.ref.Cleaner;
import java.time.Duration;
import java.util.Objects;
import java.util.UUID;

/** Writes a file, which readers see once it is closed or published. A stream that the program does not close discards the rest. */
final class CitiusOutputStream extends OutputStream {
    private static final int BUFFER_BYTES = 64 << 10;
    /** How long an overwrite waits for another writer of the path. */
    private static final Duration BUSY_TIMEOUT = Duration.ofSeconds(5);
    private static final Duration BUSY_INTERVAL = Duration.ofMillis(10);
    /** How many callers of close are inspected: enough for the streams that libraries wrap around this one. */
    private static final int CALLERS_MAX = 16;
    private static final String FLINK_SAFETY_NET = "org.apache.flink.core.fs.SafetyNetCloseableRegistry";

    private final long client;
    private final long writer;
    private final Cleaner.Cleanable release;
    private final String path;
    /** The path that is written. If it differs from path, close renames the file. */
    private final String stagingPath;
    private final byte[] buffer = new byte[BUFFER_BYTES];
    private int buffered;
    private boolean isClosed;

    private CitiusOutputStream(long client, long writer, String path, String stagingPath) {
        this.client = client;
        this.writer = writer;
        this.release = Native.releaseWith(this, writer);
        this.path = path;
        this.stagingPath = stagingPath;
    }

    /**
     * Creates a file. A write type of null stands for the default.
     *
     * <p>Citius allows one writer for a path, but programs expect that an overwrite succeeds. It therefore waits for the
     * other writer. If that takes too long, as after the crash of a task, it writes a hidden file and renames it at the end,
     * which aborts the other writer.
     */
    static CitiusOutputStream create(long client, String path, boolean overwrite, boolean parents, int mode, String writeType)
            throws IOException {
        long start = System.nanoTime();
        do {
            try {
                long writer = Native.create(client, path, overwrite, parents, mode, writeType);
                return new CitiusOutputStream(client, writer, path, path);
            } catch (Failures.FileBusyException error) {
                if (!overwrite) {
                    throw Failures.alreadyExists(error.getMessage());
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
        return new CitiusOutputStream(client, Native.create(client, hidden, false, parents, mode, writeType), path, hidden);
    }

    /** Opens an existing file, to append to it. */
    static CitiusOutputStream append(long client, String path, String writeType) throws IOException {
        return new CitiusOutputStream(client, Native.edit(client, path, writeType), path, path);
    }

    /** Makes all bytes so far durable and visible, by writing the whole file anew. */
    synchronized void publish() throws IOException {
        checkOpen();
        writeBuffer();
        Native.publish(writer);
    }

    @Override
    public synchronized void write(int value) throws IOException {
        checkOpen();
        if (buffered == buffer.length) {
            writeBuffer();
        }
        buffer[buffered++] = (byte) value;
    }

    @Override
    public synchronized void write(byte[] source, int offset, int length) throws IOException {
        Objects.checkFromIndexSize(offset, length, source.length);
        checkOpen();
        if (length > buffer.length - buffered) {
            writeBuffer();
        }
        if (length >= buffer.length) {
            Native.write(writer, source, offset, length);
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
        if (isClosedAsLeak()) {
            discard();
            throw new IOException(path + " is discarded, because the program did not close it");
        }
        isClosed = true;
        try {
            writeBuffer();
            Native.complete(writer);
        } finally {
            release.clean();
        }
        if (!stagingPath.equals(path)) {
            Native.rename(client, stagingPath, path, true);
        }
    }

    /**
     * Whether close is called to clean up after the program: by a finalizer, or by Flink when a task ends. Neither knows
     * whether the file is complete, and only the stack tells them from the program.
     */
    private static boolean isClosedAsLeak() {
        return StackWalker.getInstance().walk(callers -> callers.limit(CALLERS_MAX).anyMatch(
                caller -> caller.getClassName().startsWith(FLINK_SAFETY_NET) || caller.getMethodName().equals("finalize")));
    }

    /** Discards the file. Returns false, and does nothing, if it was closed or discarded before. */
    synchronized boolean discard() {
        boolean wasOpen = !isClosed;
        isClosed = true;
        release.clean();
        return wasOpen;
    }

    private void writeBuffer() throws IOException {
        if (buffered > 0) {
            int length = buffered;
            buffered = 0;
            Native.write(writer, buffer, 0, length);
        }
    }

    private void checkOpen() throws IOException {
        if (isClosed) {
            throw new IOException(path + ": the stream was closed");
        }
    }
}
