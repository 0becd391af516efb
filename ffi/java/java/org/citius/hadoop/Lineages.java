package org.citius.hadoop;

import java.io.IOException;
import java.io.InterruptedIOException;
import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.List;

/** The lineage records of a cluster; see docs/lineage.md. Valid until its {@link CitiusFileSystem} is closed. */
public final class Lineages {
    /** How often a waiting thread checks whether it was interrupted. */
    private static final long INTERRUPT_INTERVAL_MS = 1000;

    private final long client;

    Lineages(long client) {
        this.client = client;
    }

    /** Has a worker run a command, and waits until its outputs are persisted or can be recomputed within the bound. */
    public Lineage create(Lineage.Spec spec) throws IOException {
        return await(Native.lineageSubmit(client, spec.encode()));
    }

    public Lineage get(long id) throws IOException {
        return new Lineage(ByteBuffer.wrap(Native.lineage(client, id)));
    }

    /** All records, parents before their children. */
    public List<Lineage> list() throws IOException {
        List<Lineage> records = new ArrayList<>();
        ByteBuffer bytes = ByteBuffer.wrap(Native.lineages(client));
        while (bytes.hasRemaining()) {
            records.add(new Lineage(bytes));
        }
        return records;
    }

    /** Recomputes lost outputs, also after a failure, and waits for them. */
    public Lineage recompute(long id) throws IOException {
        Native.lineageRecompute(client, id);
        return await(id);
    }

    /** Removes a record and cancels its run. Its outputs stay, and are persisted in the background. */
    public void remove(long id) throws IOException {
        Native.lineageRemove(client, id);
    }

    private Lineage await(long id) throws IOException {
        while (!Thread.currentThread().isInterrupted()) {
            byte[] record = Native.lineageWait(client, id, INTERRUPT_INTERVAL_MS);
            if (record.length > 0) {
                return new Lineage(ByteBuffer.wrap(record));
            }
        }
        throw new InterruptedIOException("interrupted while waiting for lineage record " + id + ", which goes on");
    }
}
