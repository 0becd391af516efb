package org.citius;

import java.io.IOException;
import java.time.Duration;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;

/** Publishes the files that have called {@link WritableFile#publishLater}. They are not garbage-collected before that. */
final class OpenLogs {
    /** When each file was first flushed since its last attempt to publish, as of {@link System#nanoTime}. */
    private static final Map<WritableFile, Long> FLUSHED_AT = new ConcurrentHashMap<>();
    /** The files that a thread is checking. Each has its own, so that a slow store delays no other. */
    private static final Set<WritableFile> BUSY = ConcurrentHashMap.newKeySet();
    private static final AtomicBoolean IS_STARTED = new AtomicBoolean();

    private OpenLogs() {}

    static void add(WritableFile file) {
        FLUSHED_AT.putIfAbsent(file, System.nanoTime());
        if (!IS_STARTED.getAndSet(true)) {
            start();
        }
    }

    static void remove(WritableFile file) {
        FLUSHED_AT.remove(file);
    }

    private static void start() {
        ExecutorService threads = Executors.newCachedThreadPool(OpenLogs::newDaemon);
        long intervalMs = Native.logCheckIntervalMs();
        Executors.newSingleThreadScheduledExecutor(OpenLogs::newDaemon)
                .scheduleWithFixedDelay(() -> checkAll(threads), intervalMs, intervalMs, TimeUnit.MILLISECONDS);
        try {
            Runtime.getRuntime().addShutdownHook(newDaemon(OpenLogs::publishAtExit));
        } catch (IllegalStateException error) {
            // Java is exiting, and the caller is a shutdown hook. Only its close or sync can publish the file.
        }
    }

    private static Thread newDaemon(Runnable task) {
        Thread thread = new Thread(task, "citius-open-logs");
        thread.setDaemon(true);
        return thread;
    }

    private static void checkAll(ExecutorService threads) {
        for (WritableFile file : FLUSHED_AT.keySet()) {
            if (BUSY.add(file)) {
                threads.execute(() -> check(file));
            }
        }
    }

    private static void check(WritableFile file) {
        try {
            long now = System.nanoTime();
            file.publishIfDue(Duration.ofNanos(now - FLUSHED_AT.getOrDefault(file, now)));
        } catch (IOException error) {
            FLUSHED_AT.replace(file, System.nanoTime());
            System.getLogger(OpenLogs.class.getName()).log(System.Logger.Level.WARNING,
                    "cannot publish a log yet; its bytes are kept unless its writer gets an error: {0}", error.getMessage());
        } finally {
            BUSY.remove(file);
        }
    }

    private static void publishAtExit() {
        for (WritableFile file : FLUSHED_AT.keySet()) {
            try {
                file.publishAtExit();
            } catch (IOException error) {
                // The loggers may have shut down.
                System.err.println("citius: " + error.getMessage());
            }
        }
    }
}
