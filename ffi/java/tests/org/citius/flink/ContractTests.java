package org.citius.flink;

import java.io.IOException;
import org.apache.flink.core.fs.AbstractRecoverableWriterTest;
import org.apache.flink.core.fs.FileSystem;
import org.apache.flink.core.fs.FileSystemBehaviorTestSuite;
import org.apache.flink.core.fs.FileSystemKind;
import org.apache.flink.core.fs.Path;

/** Flink's own suites, with all their tests. */
final class ContractTests {
    private ContractTests() {}

    static class Behavior extends FileSystemBehaviorTestSuite {
        @Override
        protected FileSystem getFileSystem() throws IOException {
            return Installation.fs();
        }

        @Override
        protected Path getBasePath() {
            return Installation.newPath();
        }

        @Override
        protected FileSystemKind getFileSystemKind() {
            return FileSystemKind.FILE_SYSTEM;
        }
    }

    static class Recovery extends AbstractRecoverableWriterTest {
        @Override
        public FileSystem initializeFileSystem() throws IOException {
            return Installation.fs();
        }

        @Override
        public Path getBasePath() {
            return Installation.newPath();
        }
    }
}
