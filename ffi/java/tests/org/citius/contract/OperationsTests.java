package org.citius.contract;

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
import org.citius.hadoop.CitiusFs;
import org.junit.AssumptionViolatedException;
import org.junit.Before;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;

/** Hadoop's older suites, which all file systems of Hadoop run as well. JUnit 4 and 5 both understand how tests are left out here. */
public final class OperationsTests {
    private static final URI ROOT = CitiusContract.ROOT;

    private static final String NO_PERMISSIONS = "the suite runs as a superuser, to whom permissions do not apply";
    private static final String NO_DEFAULT_PERMISSIONS = "Citius does not store default permissions";
    private static final String VISIBLE_WHEN_CLOSED = "a file is visible once it is closed";

    private OperationsTests() {}

    private static FileContext context() throws IOException {
        CitiusContract.mountTable();
        Configuration conf = new Configuration();
        conf.set("fs.AbstractFileSystem." + ROOT.getScheme() + ".impl", CitiusFs.class.getName());
        return FileContext.getFileContext(ROOT, conf);
    }

    public static class Contract extends FileSystemContractBaseTest {
        @Before
        @BeforeEach
        public void connect() throws IOException {
            fs = FileSystem.get(ROOT, new Configuration());
        }

        @Override
        @Test
        public void testMkdirsWithUmask() {
            throw new AssumptionViolatedException(NO_DEFAULT_PERMISSIONS);
        }
    }

    public static class FileSystemOperations extends FSMainOperationsBaseTest {
        public FileSystemOperations() {
            super(CitiusContract.inTable("operations"));
        }

        @Override
        protected FileSystem createFileSystem() throws IOException {
            CitiusContract.mountTable();
            return FileSystem.newInstance(ROOT, new Configuration());
        }

        @Override
        @Test
        public void testListStatusThrowsExceptionForUnreadableDir() {
            throw new AssumptionViolatedException(NO_PERMISSIONS);
        }

        @Override
        @Test
        public void testGlobStatusThrowsExceptionForUnreadableDir() {
            throw new AssumptionViolatedException(NO_PERMISSIONS);
        }
    }

    public static class FileContextOperations extends FileContextMainOperationsBaseTest {
        @Override
        protected FileContextTestHelper createFileContextHelper() {
            return new FileContextTestHelper(CitiusContract.inTable("context"));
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
        public void testSetVerifyChecksum() {
            throw new AssumptionViolatedException(VISIBLE_WHEN_CLOSED);
        }
    }

    public static class FileContextDirectories extends FileContextCreateMkdirBaseTest {
        @Override
        protected FileContextTestHelper createFileContextHelper() {
            return new FileContextTestHelper(CitiusContract.inTable("directories"));
        }

        @Override
        @BeforeEach
        public void setUp() throws Exception {
            fc = context();
            super.setUp();
        }
    }
}
