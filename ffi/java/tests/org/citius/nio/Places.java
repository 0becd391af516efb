package org.citius.nio;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.io.IOException;
import java.net.URI;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Random;

/** The suite's cluster has a folder at the root, and a bucket at /bucket. */
final class Places {
    private Places() {}

    /** A new directory in a mount. */
    static Path directoryIn(String mount) throws IOException {
        return Files.createTempDirectory(Path.of(URI.create("citius://" + mount)), "test");
    }

    static byte[] noise(int length) {
        byte[] bytes = new byte[length];
        new Random(length).nextBytes(bytes);
        return bytes;
    }

    /** Runs a command that must succeed, and returns what it printed. */
    static String run(String... command) throws Exception {
        Process process = new ProcessBuilder(command).redirectError(ProcessBuilder.Redirect.INHERIT).start();
        String printed = new String(process.getInputStream().readAllBytes());
        assertEquals(0, process.waitFor(), String.join(" ", command) + ": " + printed);
        return printed;
    }
}
