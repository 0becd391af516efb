package org.citius;

import java.nio.file.CopyOption;
import java.nio.file.Files;
import java.nio.file.OpenOption;
import java.util.Locale;

/**
 * What the close of a new file means; see docs/guarantees.md. Pass it as an option to {@link Files#newOutputStream},
 * {@link Files#write}, {@link Files#newByteChannel}, or {@link Files#copy} within Citius.
 */
public enum WriteType implements OpenOption, CopyOption {
    /** The file is in the under-store, and cached. The default. */
    CACHE_THROUGH,
    /** The file is in the under-store, and not cached. */
    THROUGH,
    /** The file is only in the memory of workers, and lost when they lose it. */
    MUST_CACHE,
    /** The file survives the crash of any one machine, and is written to the under-store in the background. */
    ASYNC_THROUGH;

    /** The name in settings and on the command line, such as {@code must-cache}. */
    @Override
    public String toString() {
        return name().toLowerCase(Locale.ROOT).replace('_', '-');
    }
}
