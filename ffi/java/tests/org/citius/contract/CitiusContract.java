package org.citius.contract;

import java.io.IOException;
import java.net.URI;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.contract.AbstractFSContract;
import org.apache.hadoop.fs.contract.ContractOptions;
import org.citius.stores.Mount;

/** What Citius promises to Hadoop's contract tests. */
public class CitiusContract extends AbstractFSContract {
    /** The suites work inside this table, which another program has written: S3A, if the store is a bucket. */
    private static final Mount TABLE = new Mount("/table");
    /** The root of Citius, or of a bucket that is mounted as a whole. S3A has no keys here, so it cannot stand in for Citius. */
    static final URI ROOT = URI.create(System.getenv().getOrDefault("CONTRACT_ROOT", "citius:///"));
    private static final boolean IS_S3A = ROOT.getScheme().equals("s3a");
    private static final Path FOLDER = new Path(IS_S3A ? TABLE.direct : TABLE.path, "month=12/contract");

    private static final String[] PROMISES = {
        ContractOptions.CREATE_VISIBILITY_DELAYED,
        ContractOptions.IS_CASE_SENSITIVE,
        ContractOptions.REJECTS_SEEK_PAST_EOF,
        ContractOptions.RENAME_RETURNS_FALSE_IF_DEST_EXISTS,
        ContractOptions.RENAME_RETURNS_FALSE_IF_SOURCE_MISSING,
        ContractOptions.SUPPORTS_APPEND,
        ContractOptions.SUPPORTS_ATOMIC_RENAME,
        ContractOptions.SUPPORTS_BLOCK_LOCALITY,
        ContractOptions.SUPPORTS_CONTENT_CHECK,
        ContractOptions.SUPPORTS_GETFILESTATUS,
        ContractOptions.SUPPORTS_POSITIONED_READABLE,
        ContractOptions.SUPPORTS_SEEK,
        ContractOptions.SUPPORTS_SETTIMES,
        ContractOptions.SUPPORTS_STRICT_EXCEPTIONS,
        ContractOptions.SUPPORTS_UNBUFFER,
        ContractOptions.TEST_ROOT_TESTS_ENABLED,
        // The oldest Hadoop has no constant for it.
        "vector-io-early-eof-check",
    };

    private static boolean isTableWritten;

    @SuppressWarnings("this-escape")
    public CitiusContract(Configuration conf) {
        super(conf);
        for (String promise : PROMISES) {
            conf.setBoolean(getConfKey(promise), true);
        }
        conf.setBoolean(getConfKey(ContractOptions.RENAME_CREATES_DEST_DIRS), IS_S3A);
        conf.setInt(getConfKey(ContractOptions.TEST_RANDOM_SEEK_COUNT), 1000);
    }

    /** Returns a path in the table, without the scheme. */
    static String inTable(String name) {
        return new Path(FOLDER.getParent(), name).toUri().getPath();
    }

    static void mountTable() throws IOException {
        if (!isTableWritten) {
            TABLE.write("month=11/day=30/part-0", "month=12/day=1/part-0", "_SUCCESS");
            isTableWritten = true;
        }
        TABLE.add();
    }

    @Override
    public void init() throws IOException {
        mountTable();
    }

    @Override
    public FileSystem getTestFileSystem() throws IOException {
        return getTestPath().getFileSystem(getConf());
    }

    @Override
    public String getScheme() {
        return ROOT.getScheme();
    }

    @Override
    public Path getTestPath() {
        return FOLDER;
    }

    /** For the suite that empties the root directory, which is a mount of the same store. */
    static final class AtRoot extends CitiusContract {
        AtRoot(Configuration conf) {
            super(conf);
        }

        @Override
        public void init() throws IOException {
            TABLE.close();
        }

        @Override
        public Path getTestPath() {
            return new Path(ROOT.resolve("/contract"));
        }
    }
}
