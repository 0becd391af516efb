package org.citius;

import java.io.File;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.lang.ref.Cleaner;
import java.util.List;

/**
 * Lets Parquet's {@code LocalInputFile} read a path of Citius. As of 1.18.2 it takes any Path, but opens {@code path.toFile()}
 * (apache/parquet-java#3028). It gets a local copy without a name, which no crash can leave behind. Other callers get none,
 * because they might write to it.
 *
 * <p>The reader opens the copy at once, and asks twice for each file. So each thread keeps only its last copy.
 */
final class ParquetCopy {
    private static final String READER = "org.apache.parquet.io.LocalInputFile";
    private static final ThreadLocal<ParquetCopy> LAST = new ThreadLocal<>();

    private final List<Object> version;
    private final Cleaner.Cleanable release;
    private final File file;

    private ParquetCopy(List<Object> version, long handle) throws Native.Failure {
        this.version = version;
        this.release = Native.releaseWith(this, handle);
        this.file = new File("/proc/self/fd/" + Native.descriptor(handle));
    }

    /** Whether the reader, or a shaded form of it, has called the caller. */
    static boolean isCalledByReader() {
        return StackWalker.getInstance().walk(frames -> frames.skip(2).limit(1).anyMatch(frame -> frame.getClassName().contains(READER)));
    }

    static File of(CitiusPath path) {
        try {
            Metadata.Entry entry = path.client().stat(path.name());
            List<Object> version = List.of(path, entry.versionHigh, entry.versionLow);
            ParquetCopy last = LAST.get();
            if (last == null || !last.version.equals(version)) {
                try (ReadableFile opened = path.client().open(path.name())) {
                    LAST.set(opened.call(() -> new ParquetCopy(version, Native.copyToTemporary(opened.handle))));
                }
                if (last != null) {
                    last.release.clean();
                }
            }
            return LAST.get().file;
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
    }
}
