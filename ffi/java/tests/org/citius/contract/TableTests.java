package org.citius.contract;

import static org.junit.Assert.assertEquals;
import static org.junit.Assert.assertFalse;
import static org.junit.Assert.assertNotEquals;
import static org.junit.Assert.assertNotNull;
import static org.junit.Assert.assertTrue;

import java.io.IOException;
import java.util.ArrayDeque;
import java.util.List;
import java.util.TreeSet;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.EtagSource;
import org.apache.hadoop.fs.FileContext;
import org.apache.hadoop.fs.FileStatus;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.contract.ContractTestUtils;
import org.citius.stores.Mount;
import org.junit.After;
import org.junit.Before;
import org.junit.Test;

/** Changes to a table that another program has written. In a bucket, its directories may be only prefixes. */
public final class TableTests {
    private static final String NOVEMBER = "month=11/day=30/part-0";
    private static final String DECEMBER = "month=12/day=1/part-0";

    private final Mount table = new Mount("/written");
    private FileSystem fs;

    @Before
    public void mount() throws IOException {
        table.write(NOVEMBER, DECEMBER);
        table.add();
        fs = table.path.getFileSystem(new Configuration());
    }

    @After
    public void unmount() throws IOException {
        table.close();
    }

    private Path at(String name) {
        return new Path(table.path, name);
    }

    private static String filesBelow(FileSystem fs, Path root) throws IOException {
        TreeSet<String> names = new TreeSet<>();
        for (var pending = new ArrayDeque<>(List.of(root)); !pending.isEmpty();) {
            // In a folder, the directory of temporary files is there for a moment after a write.
            for (var status : fs.listStatus(pending.pop(), path -> !path.getName().equals(".citius-staging"))) {
                if (status.isDirectory()) {
                    pending.push(status.getPath());
                } else {
                    names.add(status.getPath().toUri().getPath().substring(root.toUri().getPath().length() + 1));
                }
            }
        }
        return String.join(" ", names);
    }

    private void assertFiles(String... names) throws IOException {
        assertEquals(String.join(" ", names), filesBelow(fs, table.path));
        assertEquals(String.join(" ", names), filesBelow(table.store(), table.direct));
    }

    /** These used to throw NoSuchFieldError with Hadoop 3.3. */
    @Test
    public void refusedRenameReturnsFalse() throws IOException {
        assertFalse(fs.rename(at("missing"), at("new")));
        assertFalse(fs.rename(at(NOVEMBER), at("missing/new")));
        assertFiles(NOVEMBER, DECEMBER);
    }

    /** The steps of Spark's dynamic partition overwrite. The month used to vanish with its only day. */
    @Test
    public void partitionIsReplaced() throws IOException {
        ContractTestUtils.touch(fs, at(".staging/month=12/day=1/part-1"));
        assertTrue(fs.delete(at("month=12/day=1"), true));
        assertTrue(fs.rename(at(".staging/month=12/day=1"), at("month=12/day=1")));
        assertTrue(fs.delete(at(".staging"), true));
        assertFiles(NOVEMBER, "month=12/day=1/part-1");
    }

    @Test
    public void emptiedDirectoriesStay() throws IOException {
        assertTrue(fs.delete(at(NOVEMBER), false));
        assertTrue(fs.rename(at(DECEMBER), at("moved")));
        for (String day : new String[] {"month=11/day=30", "month=12/day=1"}) {
            assertEquals(0, fs.listStatus(at(day)).length);
            assertTrue(table.store().getFileStatus(new Path(table.direct, day)).isDirectory());
        }
        assertEquals(DECEMBER, ContractTestUtils.readUTF8(fs, at("moved"), DECEMBER.length()));
    }

    @Test
    public void nothingExistsBelowAFile() throws IOException {
        assertFalse(fs.exists(at(NOVEMBER + "/below")));
    }

    /** Hadoop's suite lists only files that it has written, and not with a FileContext. */
    @Test
    public void listingsHaveTheEtagOfTheFile() throws IOException {
        Path day = at(DECEMBER).getParent();
        String listed = etag(fs.listStatus(day)[0]);
        assertNotNull(listed);
        assertEquals(listed, etag(fs.getFileStatus(at(DECEMBER))));
        assertEquals(listed, etag(FileContext.getFileContext(day.toUri()).listLocatedStatus(day).next()));
        ContractTestUtils.touch(fs, at(DECEMBER));
        assertNotEquals(listed, etag(fs.listStatus(day)[0]));
    }

    private static String etag(FileStatus status) {
        return ((EtagSource) status).getEtag();
    }
}
