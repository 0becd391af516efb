package org.citius;

import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.MappedByteBuffer;
import java.nio.channels.ClosedChannelException;
import java.nio.channels.FileChannel;
import java.nio.channels.FileLock;
import java.nio.channels.NonReadableChannelException;
import java.nio.channels.NonWritableChannelException;
import java.nio.channels.ReadableByteChannel;
import java.nio.channels.WritableByteChannel;
import java.nio.file.FileSystemException;
import java.nio.file.Files;
import java.nio.file.OpenOption;
import java.nio.file.StandardOpenOption;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;

/** A channel of a file that is read, or of one that is edited. Others see its changes at {@link #force} and at the close. */
final class CitiusChannel extends FileChannel {
    /** The most bytes that are copied at once. */
    private static final int PIECE_BYTES = 1 << 20;

    /** One of these two is null. Both are for a directory, which programs open only to force it. */
    private final ReadableFile readable;
    private final WritableFile writable;
    private final Set<? extends OpenOption> options;
    private final CitiusPath path;
    private long position;

    CitiusChannel(CitiusPath path, Set<? extends OpenOption> options, ReadableFile readable, WritableFile writable) {
        this.path = path;
        this.options = options;
        this.readable = readable;
        this.writable = writable;
    }

    @Override
    public int read(ByteBuffer target, long at) throws IOException {
        checkReadable();
        checkNotNegative(at);
        if (target.isReadOnly()) {
            throw new IllegalArgumentException("Read-only buffer");
        }
        int start = target.position();
        // Programs rely on full reads, which files of the default file system give.
        while (target.hasRemaining() && readPiece(target, at + target.position() - start) > 0) {
            checkOpen();
        }
        return target.position() == start && target.hasRemaining() ? -1 : target.position() - start;
    }

    private int readPiece(ByteBuffer target, long at) throws IOException {
        if (readable != null) {
            return readable.read(at, target);
        }
        byte[] piece = new byte[Math.min(target.remaining(), PIECE_BYTES)];
        int count = writable.read(at, piece);
        target.put(piece, 0, count);
        return count;
    }

    @Override
    public synchronized int read(ByteBuffer target) throws IOException {
        int count = read(target, position);
        position += Math.max(count, 0);
        return count;
    }

    @Override
    public synchronized long read(ByteBuffer[] targets, int offset, int length) throws IOException {
        Objects.checkFromIndexSize(offset, length, targets.length);
        checkReadable();
        long start = position;
        for (int i = offset; i < offset + length; i++) {
            if (read(targets[i]) < 0) {
                return position == start ? -1 : position - start;
            }
        }
        return position - start;
    }

    @Override
    public int write(ByteBuffer source, long at) throws IOException {
        checkWritable();
        checkNotNegative(at);
        int count = source.remaining();
        byte[] piece = new byte[Math.min(count, PIECE_BYTES)];
        for (int done = 0; done < count; done += piece.length) {
            int length = Math.min(piece.length, count - done);
            source.get(piece, 0, length);
            if (isAppending()) {
                writable.write(piece, 0, length);
            } else {
                writable.write(at + done, piece, 0, length);
            }
        }
        publishIfSynchronous();
        return count;
    }

    private void publishIfSynchronous() throws IOException {
        if (options.contains(StandardOpenOption.SYNC) || options.contains(StandardOpenOption.DSYNC)) {
            writable.publish();
        }
    }

    @Override
    public synchronized int write(ByteBuffer source) throws IOException {
        int count = write(source, position);
        position += count;
        return count;
    }

    @Override
    public synchronized long write(ByteBuffer[] sources, int offset, int length) throws IOException {
        Objects.checkFromIndexSize(offset, length, sources.length);
        checkWritable();
        long count = 0;
        for (int i = offset; i < offset + length; i++) {
            count += write(sources[i]);
        }
        return count;
    }

    @Override
    public synchronized long position() throws IOException {
        checkOpen();
        return isAppending() ? size() : position;
    }

    @Override
    public synchronized FileChannel position(long to) throws IOException {
        checkOpen();
        checkNotNegative(to);
        position = to;
        return this;
    }

    @Override
    public long size() throws IOException {
        checkOpen();
        return readable != null ? readable.size() : writable != null ? writable.size() : 0;
    }

    @Override
    public synchronized FileChannel truncate(long size) throws IOException {
        checkNotNegative(size);
        checkWritable();
        if (size < size()) {
            writable.setSize(size);
            publishIfSynchronous();
        }
        position = Math.min(position, size);
        return this;
    }

    @Override
    public void force(boolean metadata) throws IOException {
        checkOpen();
        if (writable != null) {
            writable.publish();
        }
    }

    @Override
    public long transferTo(long at, long countMax, WritableByteChannel target) throws IOException {
        checkReadable();
        checkNotNegative(countMax);
        ByteBuffer piece = ByteBuffer.allocate((int) Math.min(countMax, PIECE_BYTES));
        long done = 0;
        while (done < countMax && read(piece.clear().limit((int) Math.min(piece.capacity(), countMax - done)), at + done) > 0) {
            done += target.write(piece.flip());
            if (piece.hasRemaining()) {
                break;
            }
        }
        return done;
    }

    @Override
    public long transferFrom(ReadableByteChannel source, long at, long countMax) throws IOException {
        checkWritable();
        checkNotNegative(countMax);
        ByteBuffer piece = ByteBuffer.allocate((int) Math.min(countMax, PIECE_BYTES));
        long done = 0;
        while (at <= size() && done < countMax && source.read(piece.clear().limit((int) Math.min(piece.capacity(), countMax - done))) > 0) {
            done += write(piece.flip(), at + done);
        }
        return done;
    }

    /** Gives the memory of this host's worker. If there is none, or it has no room, this gives a copy. */
    @Override
    public MappedByteBuffer map(MapMode mode, long at, long size) throws IOException {
        checkReadable();
        checkNotNegative(Math.min(at, size));
        if (size > Integer.MAX_VALUE) {
            throw new IllegalArgumentException("Size exceeds Integer.MAX_VALUE: use Citius.map");
        }
        if (mode != MapMode.READ_ONLY) {
            checkWritable();
            throw new UnsupportedOperationException("Citius maps files only with READ_ONLY");
        }
        if (at > size() - size) {
            throw new IOException(path + " has only " + size() + " bytes, and a mapping cannot extend it");
        }
        Optional<ByteBuffer> mapped = readable == null ? Optional.empty() : mapRange(at, (int) size);
        if (mapped.isPresent()) {
            return (MappedByteBuffer) mapped.get();
        }
        ByteBuffer copy = ByteBuffer.allocateDirect((int) size);
        read(copy, at);
        return (MappedByteBuffer) copy.flip().asReadOnlyBuffer();
    }

    /** A range that spans blocks needs a mapping of the whole file, which a small part of it does not justify. */
    private Optional<ByteBuffer> mapRange(long at, int size) throws IOException {
        long fileSize = size();
        if (size >= Math.min(fileSize / 2, 1 << Mapping.BUFFER_BITS)) {
            return readable.mapIfPossible(() -> Mapping.of(() -> Native.map(readable.handle)).onlyBuffer(at, size));
        }
        return readable.view(at, size).filter(view -> view.remaining() == size);
    }

    @Override
    public FileLock lock(long at, long size, boolean shared) {
        return tryLock(at, size, shared);
    }

    @Override
    public FileLock tryLock(long at, long size, boolean shared) {
        throw new UnsupportedOperationException("the Java API of Citius has no locks: use Files.createFile, or a POSIX mount");
    }

    @Override
    protected void implCloseChannel() throws IOException {
        boolean isTemporary = options.contains(StandardOpenOption.DELETE_ON_CLOSE);
        if (readable != null) {
            readable.close();
        } else if (writable != null && isTemporary) {
            writable.discard();
        } else if (writable != null) {
            writable.close();
        }
        if (isTemporary) {
            Files.deleteIfExists(path);
        }
    }

    private boolean isAppending() {
        return options.contains(StandardOpenOption.APPEND);
    }

    private void checkOpen() throws ClosedChannelException {
        if (!isOpen()) {
            throw new ClosedChannelException();
        }
    }

    private void checkReadable() throws IOException {
        checkOpen();
        if (readable == null && writable == null) {
            throw new FileSystemException(path.toString(), null, "Is a directory");
        }
        if (readable == null && !options.contains(StandardOpenOption.READ)) {
            throw new NonReadableChannelException();
        }
    }

    private void checkWritable() throws ClosedChannelException {
        checkOpen();
        if (writable == null) {
            throw new NonWritableChannelException();
        }
    }

    private static void checkNotNegative(long number) {
        if (number < 0) {
            throw new IllegalArgumentException(number + " is negative");
        }
    }
}
