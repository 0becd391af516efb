package org.citius.hadoop;

/** Finds out from the stack which program calls the file system, where Hadoop's interface does not tell. */
final class Callers {
    static final String DISTCP = "org.apache.hadoop.tools.";

    /** How many frames are inspected: enough for the file systems that wrap this one. */
    private static final int FRAMES_MAX = 32;

    private Callers() {}

    /** Whether the name of a calling class starts with a prefix. */
    static boolean include(String prefix) {
        return StackWalker.getInstance()
                .walk(frames -> frames.limit(FRAMES_MAX).anyMatch(frame -> frame.getClassName().startsWith(prefix)));
    }
}
