package org.citius.hadoop;

import java.io.IOException;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.LongAdder;
import java.util.function.BooleanSupplier;
import org.citius.Client;
import org.citius.Client.Answering;
import org.citius.Cluster;
import org.citius.UnavailableException;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Sends reads to the store while Citius is away. All file systems of a process share one for each cluster, so only the first
 * calls of an outage wait.
 *
 * <p>A call that waits or fails does not show that Citius is away: the store may be slow, or the token revoked. So it only starts
 * a {@link Client#probe}, and goes on waiting unless that gets no answer. The probe is then repeated in the background until
 * Citius is back. A healthy cluster gets at most one probe in {@link #PROBE_INTERVAL_MS} from a process, and none while its calls
 * are quick.
 */
final class Fallback {
    private static final Logger LOG = LoggerFactory.getLogger(Fallback.class);
    private static final long QUICK_CALL_MS_MAX = 400;
    private static final long PROBE_INTERVAL_MS = 1000;
    /** A probe ends sooner by itself, unless its client has yet to connect. */
    private static final long PROBE_TIMEOUT_MS = 1800;
    private static final Map<Client, Fallback> OF_CLIENTS = new ConcurrentHashMap<>();

    private final LongAdder outages = new LongAdder();
    private final LongAdder calls = new LongAdder();
    private final Client client;
    private volatile Answering answering = Answering.MASTERS_AND_WORKERS;
    /** Whether a thread probes, or pauses after a probe. */
    private boolean isProbing;

    private Fallback(Client client) {
        this.client = client;
    }

    /** Null unless the cluster {@link Cluster#mayBeAway}. */
    static Fallback of(Cluster cluster) throws IOException {
        return cluster.mayBeAway() ? OF_CLIENTS.computeIfAbsent(cluster.sharedClient(), Fallback::new) : null;
    }

    /** How often this process has found Citius away. */
    long outages() {
        return outages.sum();
    }

    /** The calls of this process that went to the store for that reason. */
    long calls() {
        return calls.sum();
    }

    /** Makes a call that changes nothing: in Citius if the parts that it needs answer, and otherwise in the store. */
    <T> T call(Answering needed, Client.Read<T> inCitius, Client.Read<T> inStore) throws IOException {
        if (!lacks(needed)) {
            long began = System.nanoTime();
            BooleanSupplier shouldGiveUp = () -> {
                if (msSince(began) >= QUICK_CALL_MS_MAX) {
                    startProbing();
                }
                return lacks(needed);
            };
            try {
                return Client.giveUpWhen(shouldGiveUp, inCitius);
            } catch (UnavailableException error) {
                if (!lacks(needed) && !isAwayAfterProbe(needed)) {
                    throw error;
                }
            }
        }
        calls.increment();
        return inStore.call();
    }

    private boolean lacks(Answering needed) {
        return answering.compareTo(needed) < 0;
    }

    private boolean isAwayAfterProbe(Answering needed) {
        probe();
        if (!lacks(needed)) {
            return false;
        }
        startProbing();
        return true;
    }

    private synchronized void startProbing() {
        if (!isProbing) {
            Thread thread = new Thread(this::keepProbing, "citius-probe");
            thread.setDaemon(true);
            thread.start();
            isProbing = true;
        }
    }

    private void keepProbing() {
        do {
            probe();
        } while (pause());
    }

    /** Waits until the next probe is due. Returns false if none is needed, and the thread must then end. */
    private synchronized boolean pause() {
        try {
            wait(PROBE_INTERVAL_MS);
        } catch (InterruptedException error) {
            // Without this thread nothing would notice the return of Citius.
            LOG.debug("Probing at once", error);
        }
        isProbing = lacks(Answering.MASTERS_AND_WORKERS);
        return isProbing;
    }

    private void probe() {
        long began = System.nanoTime();
        try {
            record(Client.giveUpWhen(() -> msSince(began) >= PROBE_TIMEOUT_MS, client::probe));
        } catch (UnavailableException error) {
            record(Answering.NOTHING);
        } catch (IOException refusal) {
            LOG.debug("Calls go to Citius, and report this error", refusal);
            record(Answering.MASTERS_AND_WORKERS);
        }
    }

    private synchronized void record(Answering found) {
        if (found == answering) {
            return;
        }
        if (answering == Answering.MASTERS_AND_WORKERS) {
            outages.increment();
        }
        answering = found;
        if (found == Answering.MASTERS_AND_WORKERS) {
            LOG.warn("Citius answers again, and serves reads. So far {} calls have gone to the store", calls());
        } else {
            LOG.warn("No {} of Citius answers. Until one does, {} from the store with the job's own keys, as {} allows",
                    found == Answering.NOTHING ? "master" : "worker",
                    found == Answering.NOTHING ? "files and listings are read" : "the content of files is read", Cluster.FALLBACK_SETTING);
        }
    }

    private static long msSince(long nanos) {
        return TimeUnit.NANOSECONDS.toMillis(System.nanoTime() - nanos);
    }
}
