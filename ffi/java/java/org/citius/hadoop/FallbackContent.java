package org.citius.hadoop;

import java.io.IOException;
import java.nio.ByteBuffer;
import java.util.Optional;
import java.util.concurrent.atomic.AtomicReference;
import org.apache.hadoop.fs.FSDataInputStream;
import org.apache.hadoop.io.IOUtils;
import org.citius.Client;
import org.citius.Client.Answering;
import org.citius.FileContent;
import org.citius.ReadableFile;
import org.citius.UnavailableException;

/**
 * A file that was opened in Citius, and is read from the store while Citius is away. Both give the same version. If the store
 * cannot, reads wait for Citius, as they do without a {@link Fallback}.
 */
final class FallbackContent implements FileContent {
    private static final int READ_BYTES_MAX = 1 << 20;

    /** Opens the file in the store. Each read of the stream fails unless the file has this ETag. */
    interface Opener {
        FSDataInputStream open(String etag) throws IOException;
    }

    /** The store will never serve this version. */
    static final class VersionMissing extends IOException {
        private static final long serialVersionUID = 1;

        VersionMissing(String reason) {
            super(reason);
        }
    }

    private interface StoreRead<T> {
        T call(FSDataInputStream stream) throws IOException;
    }

    private final ReadableFile file;
    private final Fallback fallback;
    private final Opener opener;
    /** Empty while Citius serves the file, so that no connection to the store stays in use. */
    private final AtomicReference<FSDataInputStream> stored = new AtomicReference<>();
    /** Null unless that is known. */
    private VersionMissing missing;

    FallbackContent(ReadableFile file, Fallback fallback, Opener opener) {
        this.file = file;
        this.fallback = fallback;
        this.opener = opener;
    }

    @Override
    public String path() {
        return file.path();
    }

    @Override
    public long size() throws IOException {
        return file.size();
    }

    @Override
    public int read(long position, byte[] target, int offset, int length) throws IOException {
        return read(() -> file.read(position, target, offset, length), stream -> {
            int count = countAt(position, length);
            readFully(stream, position, target, offset, count);
            return count;
        });
    }

    @Override
    public int read(long position, ByteBuffer target) throws IOException {
        return read(() -> file.read(position, target), stream -> {
            byte[] bytes = new byte[countAt(position, target.remaining())];
            readFully(stream, position, bytes, 0, bytes.length);
            target.put(bytes);
            return bytes.length;
        });
    }

    @Override
    public void readRanges(long[] positions, byte[][] targets, int[] offsets, int[] lengths) throws IOException {
        read(() -> {
            file.readRanges(positions, targets, offsets, lengths);
            return null;
        }, stream -> {
            for (int i = 0; i < targets.length; i++) {
                readFully(stream, positions[i], targets[i], offsets[i], lengths[i]);
            }
            return null;
        });
    }

    @Override
    public Optional<ByteBuffer> view(long position, int length) throws IOException {
        return fallback.call(Answering.MASTERS_AND_WORKERS, () -> file.view(position, length), Optional::empty);
    }

    @Override
    public void close() {
        file.close();
        closeStored();
    }

    private <T> T read(Client.Read<T> inCitius, StoreRead<T> inStore) throws IOException {
        return fallback.call(Answering.MASTERS_AND_WORKERS, () -> {
            T result = inCitius.call();
            if (stored.get() != null) {
                synchronized (this) {
                    closeStored();
                }
            }
            return result;
        }, () -> {
            try {
                return readStored(inStore);
            } catch (IOException ofStore) {
                return waitForCitius(inCitius, ofStore);
            }
        });
    }

    private synchronized <T> T readStored(StoreRead<T> inStore) throws IOException {
        // This call also fails if the file was closed.
        Optional<String> etag = file.etagInStore();
        FSDataInputStream stream = stored.get();
        if (stream == null) {
            stream = open(etag);
            stored.set(stream);
        }
        return inStore.call(stream);
    }

    private FSDataInputStream open(Optional<String> etag) throws IOException {
        if (missing == null) {
            try {
                return opener.open(etag.orElseThrow(() -> new VersionMissing("it had no ETag in the store when it was opened")));
            } catch (VersionMissing error) {
                missing = error;
            }
        }
        throw missing;
    }

    /** Workers may still have the version, or Citius may return in time. */
    private <T> T waitForCitius(Client.Read<T> inCitius, IOException ofStore) throws IOException {
        try {
            return inCitius.call();
        } catch (UnavailableException error) {
            throw new IOException(path() + ": Citius does not answer (" + error.getMessage() + "), and the store cannot serve the"
                    + " version that is being read (" + ofStore.getMessage() + "): open the file again", ofStore);
        }
    }

    private int countAt(long position, int length) throws IOException {
        return (int) Math.max(0, Math.min(Math.min(length, READ_BYTES_MAX), size() - position));
    }

    private static void readFully(FSDataInputStream stream, long position, byte[] target, int offset, int length) throws IOException {
        if (length > 0) {
            stream.readFully(position, target, offset, length);
        }
    }

    private void closeStored() {
        IOUtils.closeStream(stored.getAndSet(null));
    }
}
