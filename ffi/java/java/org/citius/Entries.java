package org.citius;

import java.io.IOException;
import java.nio.file.DirectoryIteratorException;
import java.nio.file.DirectoryStream;
import java.nio.file.Path;
import java.util.Iterator;
import java.util.NoSuchElementException;
import java.util.Objects;

/** A directory, which is fetched page by page. */
final class Entries implements DirectoryStream<Path>, Iterator<Path> {
    private final Path directory;
    private final DirectoryStream.Filter<? super Path> filter;
    private final Listing listing;
    private Iterator<Metadata.Entry> page;
    /** Null until {@link #hasNext} has found it. */
    private Path next;
    private boolean hasIterator;
    private volatile boolean isClosed;

    Entries(CitiusPath directory, DirectoryStream.Filter<? super Path> filter) throws IOException {
        this.directory = directory;
        this.filter = Objects.requireNonNull(filter);
        this.listing = directory.client().list(directory.name());
        this.page = listing.nextPage().iterator();
    }

    @Override
    public synchronized Iterator<Path> iterator() {
        if (hasIterator || isClosed) {
            throw new IllegalStateException(isClosed ? "Directory stream is closed" : "Iterator already obtained");
        }
        hasIterator = true;
        return this;
    }

    @Override
    public synchronized boolean hasNext() {
        try {
            while (next == null && !isClosed && (page.hasNext() || (page = listing.nextPage().iterator()).hasNext())) {
                Path entry = directory.resolve(page.next().name);
                next = filter.accept(entry) ? entry : null;
            }
        } catch (IOException error) {
            if (!isClosed) {
                throw new DirectoryIteratorException(error);
            }
        }
        return next != null;
    }

    @Override
    public synchronized Path next() {
        if (!hasNext()) {
            throw new NoSuchElementException();
        }
        Path found = next;
        next = null;
        return found;
    }

    @Override
    public void close() {
        isClosed = true;
        listing.close();
    }
}
