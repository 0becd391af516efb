package org.citius;

import java.io.Closeable;
import java.io.IOException;
import java.lang.ref.Cleaner;
import java.util.ArrayList;
import java.util.List;

/** The entries of a directory, in the order of their names. */
public final class Listing implements Closeable {
    private final Client client;
    private final long handle;
    private final Cleaner.Cleanable release;
    private final String path;

    Listing(Client client, long handle, String path) {
        this.client = client;
        this.handle = handle;
        this.release = Native.releaseWith(this, handle);
        this.path = path;
    }

    /** Returns the next entries, and none after the last. */
    public synchronized List<Metadata.Entry> nextPage() throws IOException {
        List<Metadata.Entry> entries = new ArrayList<>();
        for (Metadata page = new Metadata(client.call(path, () -> Native.nextPage(handle))); page.hasNext();) {
            entries.add(page.nextEntry());
        }
        return entries;
    }

    @Override
    public void close() {
        release.clean();
    }
}
