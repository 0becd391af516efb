package org.citius;

import java.lang.ref.Cleaner;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.locks.LockSupport;

/**
 * Mapped bytes of a worker, which are unmapped when none of their buffers is reachable. Java 11 cannot revoke a buffer, so
 * unmapping any earlier could crash the JVM. The JDK makes every slice and duplicate refer to the buffer that it came from.
 *
 * <p>The collector does not know that garbage holds a worker's memory. Like the JDK for its own direct buffers, this class
 * therefore asks for a collection: when the worker is full, and after many bytes were mapped or closed.
 */
final class Mapping {
    /** The size of each buffer but the last, as a power of 2. */
    static final int BUFFER_BITS = 30;

    private static final long UNCOLLECTED_BYTES_MAX = 1L << 30;
    private static final Duration COLLECTION_INTERVAL = Duration.ofSeconds(10);
    /** The time for the cleaner to unmap, and for the worker to learn of it. */
    private static final Duration RELEASE_TIME = Duration.ofMillis(100);
    private static final Cleaner CLEANER = Cleaner.create();

    /** The bytes that were mapped or closed since the last collection. */
    private static long uncollectedBytes;
    private static long collectedNs = System.nanoTime() - COLLECTION_INTERVAL.toNanos();

    final long handle;
    final long size;
    /** The buffers that may be reachable, and 1 until {@link #finish}. */
    private final AtomicInteger users = new AtomicInteger(1);

    private Mapping(long handle) throws Native.Failure {
        this.handle = handle;
        this.size = Native.mappingSize(handle);
        count(size);
    }

    /** Takes over the handle that a call returns. The caller makes its buffers, and then calls {@link #finish}. */
    static Mapping of(Client.Call<Long> map) throws Native.Failure {
        try {
            return new Mapping(map.call());
        } catch (Native.Failure failure) {
            if (failure.reason != Failures.Reason.NO_SPACE || !collect()) {
                throw failure;
            }
            LockSupport.parkNanos(RELEASE_TIME.toNanos());
            return new Mapping(map.call());
        }
    }

    /** Returns a read-only buffer. */
    ByteBuffer buffer(long offset, int length) throws Native.Failure {
        ByteBuffer root = length == 0 ? ByteBuffer.allocateDirect(0) : Native.buffer(handle, offset, length);
        users.incrementAndGet();
        CLEANER.register(root, this::finish);
        return root.asReadOnlyBuffer();
    }

    /** Returns the only buffer, and finishes. */
    ByteBuffer onlyBuffer(long offset, int length) throws Native.Failure {
        try {
            return buffer(offset, length);
        } finally {
            finish();
        }
    }

    void finish() {
        if (users.decrementAndGet() == 0) {
            Native.release(handle);
        }
    }

    /** Notes bytes that are garbage, or soon will be. */
    static synchronized void count(long bytes) {
        if (uncollectedBytes >= UNCOLLECTED_BYTES_MAX && isIntervalOver()) {
            collect();
        }
        uncollectedBytes += bytes;
    }

    private static boolean isIntervalOver() {
        return System.nanoTime() - collectedNs > COLLECTION_INTERVAL.toNanos();
    }

    /** Returns false if the last time was a moment ago, and nothing was mapped or closed since. */
    private static synchronized boolean collect() {
        if (uncollectedBytes == 0 && !isIntervalOver()) {
            return false;
        }
        uncollectedBytes = 0;
        System.gc();
        collectedNs = System.nanoTime();
        return true;
    }
}
