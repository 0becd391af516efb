package org.citius;

import java.io.IOException;
import java.lang.ref.Cleaner;
import java.lang.ref.Reference;
import java.nio.ByteBuffer;
import java.nio.ReadOnlyBufferException;
import java.util.ArrayList;
import java.util.List;
import java.util.Objects;
import java.util.Optional;

/**
 * A file that is open for reading, by any number of threads. It stays at the version whose bytes or size it has first returned;
 * if the file is replaced after that, reads may fail.
 */
public final class ReadableFile implements FileContent {
    final Client client;
    final long handle;
    final String path;
    private final Cleaner.Cleanable release;
    /** Negative until it is needed. */
    private volatile long size = -1;

    ReadableFile(Client client, long handle, String path) {
        this.client = client;
        this.handle = handle;
        this.path = path;
        this.release = Native.releaseWith(this, handle);
    }

    /** Keeps this file from being released as garbage during a call. */
    <T> T call(Client.Call<T> call) throws IOException {
        try {
            return client.call(path, call);
        } finally {
            Reference.reachabilityFence(this);
        }
    }

    @Override
    public String path() {
        return path;
    }

    /** The {@link Metadata.Mount#id} of the mount in which the file was opened. */
    public int mountId() throws IOException {
        return call(() -> Native.mountId(handle));
    }

    /** The ETag of this version in its bucket, without quotes, if it had one at the open. The file then stays at this version. */
    public Optional<String> etagInStore() throws IOException {
        return Optional.ofNullable(call(() -> Native.etagInStore(handle)));
    }

    @Override
    public long size() throws IOException {
        if (size < 0) {
            size = call(() -> Native.length(handle));
        }
        return size;
    }

    @Override
    public int read(long position, byte[] target, int offset, int length) throws IOException {
        Objects.checkFromIndexSize(offset, length, target.length);
        checkPosition(position);
        return call(() -> Native.read(handle, position, target, offset, length));
    }

    @Override
    public int read(long position, ByteBuffer target) throws IOException {
        // Native code would write to a direct buffer regardless, even to a read-only mapping.
        if (target.isReadOnly()) {
            throw new ReadOnlyBufferException();
        }
        checkPosition(position);
        int start = target.position();
        int count = target.isDirect() ? call(() -> Native.readDirect(handle, position, target, start, target.remaining()))
                : read(position, target.array(), target.arrayOffset() + start, target.remaining());
        target.position(start + count);
        return count;
    }

    @Override
    public void readRanges(long[] positions, byte[][] targets, int[] offsets, int[] lengths) throws IOException {
        for (int i = 0; i < targets.length; i++) {
            checkPosition(positions[i]);
            Objects.checkFromIndexSize(offsets[i], lengths[i], targets[i].length);
        }
        call(() -> {
            Native.readRanges(handle, positions, targets, offsets, lengths);
            return null;
        });
    }

    /** As {@link Citius#map}. */
    public MappedFile map() throws IOException {
        return call(() -> new MappedFile(Mapping.of(() -> Native.map(handle)), path));
    }

    @Override
    public Optional<ByteBuffer> view(long position, int length) throws IOException {
        checkPosition(position);
        return mapIfPossible(() -> {
            Mapping mapping = Mapping.of(() -> Native.view(handle, position, length));
            return mapping.onlyBuffer(0, (int) mapping.size);
        });
    }

    Optional<ByteBuffer> mapIfPossible(Client.Call<ByteBuffer> map) throws IOException {
        return call(() -> {
            try {
                return Optional.of(map.call());
            } catch (Native.Failure failure) {
                if (failure.reason == Failures.Reason.UNSUPPORTED || failure.reason == Failures.Reason.NO_SPACE) {
                    return Optional.empty();
                }
                throw failure;
            }
        });
    }

    /** The blocks that a range touches, with the workers that own them. */
    public List<Metadata.Location> locations(long start, long length) throws IOException {
        List<Metadata.Location> locations = new ArrayList<>();
        for (Metadata found = new Metadata(call(() -> Native.locations(handle, start, length))); found.hasNext();) {
            locations.add(found.nextLocation());
        }
        return locations;
    }

    /** The {@code const citius_file *} of this file, for libcitius. It is valid until the close, and C must not free it. */
    public long pointer() throws IOException {
        return call(() -> Native.pointer(handle));
    }

    @Override
    public void close() {
        release.clean();
    }

    private static void checkPosition(long position) {
        if (position < 0) {
            throw new IllegalArgumentException("the position " + position + " is negative");
        }
    }
}
