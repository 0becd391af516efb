package org.citius;

import java.io.IOException;
import java.io.InterruptedIOException;
import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.List;

/** The lineage records of a cluster; see docs/lineage.md. Valid until its file system or client is closed. */
public final class Lineages {
    /** How often a waiting thread checks whether it was interrupted. */
    private static final long INTERRUPT_INTERVAL_MS = 1000;

    private final Client client;

    Lineages(Client client) {
        this.client = client;
    }

    /** Has a worker run a command, and waits until its outputs are persisted or can be recomputed within the bound. */
    public Lineage create(Lineage.Spec spec) throws IOException {
        byte[] encoded = spec.encode();
        return await(client.call(null, () -> Native.lineageSubmit(client.handle(), encoded)));
    }

    public Lineage get(long id) throws IOException {
        return new Lineage(ByteBuffer.wrap(client.call(null, () -> Native.lineage(client.handle(), id))));
    }

    /** All records, parents before their children. */
    public List<Lineage> list() throws IOException {
        List<Lineage> records = new ArrayList<>();
        ByteBuffer bytes = ByteBuffer.wrap(client.call(null, () -> Native.lineages(client.handle())));
        while (bytes.hasRemaining()) {
            records.add(new Lineage(bytes));
        }
        return records;
    }

    /** Recomputes lost outputs, also after a failure, and waits for them. */
    public Lineage recompute(long id) throws IOException {
        client.run(null, () -> Native.lineageRecompute(client.handle(), id));
        return await(id);
    }

    /** Removes a record and cancels its run. Its outputs stay, and are persisted first. */
    public void remove(long id) throws IOException {
        client.run(null, () -> Native.lineageRemove(client.handle(), id));
    }

    private Lineage await(long id) throws IOException {
        while (!Thread.currentThread().isInterrupted()) {
            byte[] record = client.call(null, () -> Native.lineageWait(client.handle(), id, INTERRUPT_INTERVAL_MS));
            if (record.length > 0) {
                return new Lineage(ByteBuffer.wrap(record));
            }
        }
        throw new InterruptedIOException("interrupted while waiting for lineage record " + id + ", which goes on");
    }
}
