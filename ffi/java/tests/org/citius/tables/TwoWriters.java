package org.citius.tables;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.util.ArrayList;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.Callable;
import java.util.concurrent.CyclicBarrier;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.stream.LongStream;
import org.apache.hadoop.conf.Configuration;
import org.junit.jupiter.api.Test;

/** Two writers append to a table and start each commit at the same moment. No row may be lost or doubled. */
abstract class TwoWriters implements BesideAWriter.Table {
    private static final int WRITERS = 2;
    private static final int ROUNDS = 15;
    private static final int ROUND_SECONDS_MAX = 120;

    final Configuration conf = new Configuration();
    String location = System.getenv("CITIUS_URI") + "/tables/" + UUID.randomUUID();

    /** Uses another table, with further settings. */
    TwoWriters at(String location, Configuration settings) {
        this.location = location;
        settings.forEach(setting -> conf.set(setting.getKey(), setting.getValue()));
        return this;
    }

    /** Loads the table, writes a data file with one row, and returns the action that commits it. */
    abstract Callable<?> prepare(long id) throws Exception;

    @Override
    public void append(long id) throws Exception {
        prepare(id).call();
    }

    abstract long commitCount() throws Exception;

    @Test
    void noCommitIsLost() throws Exception {
        create();
        ExecutorService threads = Executors.newFixedThreadPool(WRITERS);
        try {
            for (int round = 0; round < ROUNDS; round++) {
                CyclicBarrier start = new CyclicBarrier(WRITERS);
                List<Future<?>> results = new ArrayList<>();
                for (int writer = 0; writer < WRITERS; writer++) {
                    Callable<?> commit = prepare(round * WRITERS + writer);
                    results.add(threads.submit(() -> {
                        start.await();
                        return commit.call();
                    }));
                }
                for (Future<?> result : results) {
                    result.get(ROUND_SECONDS_MAX, TimeUnit.SECONDS);
                }
            }
        } finally {
            threads.shutdownNow();
        }
        assertEquals(LongStream.range(0, ROUNDS * WRITERS).boxed().toList(), read().stream().sorted().toList());
        assertEquals(ROUNDS * WRITERS, commitCount());
    }
}
