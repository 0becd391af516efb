package org.citius.hadoop;

import java.io.IOException;
import java.net.URI;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FSMainOperationsBaseTest;
import org.apache.hadoop.fs.FileContext;
import org.apache.hadoop.fs.FileContextCreateMkdirBaseTest;
import org.apache.hadoop.fs.FileContextMainOperationsBaseTest;
import org.apache.hadoop.fs.FileContextTestHelper;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.FileSystemContractBaseTest;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Disabled;
import org.junit.jupiter.api.Test;

/** Hadoop's older suites, which all file systems of Hadoop run as well. */
final class OperationsTests {
    private static final URI ROOT = URI.create("citius:///");

    private static final String NO_APPEND = "Citius cannot append to files";
    private static final String NO_PERMISSIONS = "Citius does not enforce permissions";
    private static final String NO_DEFAULT_PERMISSIONS = "Citius does not store default permissions";
    private static final String VISIBLE_WHEN_CLOSED = "a file is visible once it is closed";

    private OperationsTests() {}

    private static FileContext context() throws IOException {
        Configuration conf = new Configuration();
        conf.set("fs.AbstractFileSystem.citius.impl", CitiusFs.class.getName());
        return FileContext.getFileContext(ROOT, conf);
    }

    static class Contract extends FileSystemContractBaseTest {
        @BeforeEach
        void connect() throws IOException {
            fs = FileSystem.get(ROOT, new Configuration());
        }

        @Override
        @Test
        @Disabled(NO_DEFAULT_PERMISSIONS)
        public void testMkdirsWithUmask() {}
    }

    static class FileSystemOperations extends FSMainOperationsBaseTest {
        FileSystemOperations() {
            super("/operations");
        }

        @Override
        protected FileSystem createFileSystem() throws IOException {
            return FileSystem.newInstance(ROOT, new Configuration());
        }

        @Override
        @Test
        @Disabled(NO_PERMISSIONS)
        public void testListStatusThrowsExceptionForUnreadableDir() {}

        @Override
        @Test
        @Disabled(NO_PERMISSIONS)
        public void testGlobStatusThrowsExceptionForUnreadableDir() {}
    }

    static class FileContextOperations extends FileContextMainOperationsBaseTest {
        @Override
        protected FileContextTestHelper createFileContextHelper() {
            return new FileContextTestHelper("/context");
        }

        @Override
        @BeforeEach
        public void setUp() throws Exception {
            fc = context();
            super.setUp();
        }

        @Override
        protected boolean listCorruptedBlocksSupported() {
            return false;
        }

        @Override
        @Test
        @Disabled(NO_APPEND)
        public void testBuilderCreateAppendExistingFile() {}

        @Override
        @Test
        @Disabled(NO_APPEND)
        public void testCreateFlagAppendExistingFile() {}

        @Override
        @Test
        @Disabled(NO_APPEND)
        public void testCreateFlagCreateAppendExistingFile() {}

        @Override
        @Test
        @Disabled(VISIBLE_WHEN_CLOSED)
        public void testSetVerifyChecksum() {}
    }

    static class FileContextDirectories extends FileContextCreateMkdirBaseTest {
        @Override
        protected FileContextTestHelper createFileContextHelper() {
            return new FileContextTestHelper("/directories");
        }

        @Override
        @BeforeEach
        public void setUp() throws Exception {
            fc = context();
            super.setUp();
        }
    }
}
