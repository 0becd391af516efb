package org.citius.contract;

import static org.apache.hadoop.fs.contract.ContractTestUtils.touch;
import static org.junit.Assert.assertEquals;
import static org.junit.Assert.assertFalse;
import static org.junit.Assert.assertTrue;

import java.io.IOException;
import java.util.List;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.FsShell;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.util.ToolRunner;
import org.citius.stores.Mount;
import org.junit.After;
import org.junit.Before;
import org.junit.Test;

/** Hadoop's trash, which used to fail for all files outside the mount of the home directory. */
public final class TrashTests {
    private static final String USER = System.getProperty("user.name");

    private final Mount outer = new Mount("/outer");
    private final Mount inner = new Mount("/outer/inner");
    private final Configuration conf = new Configuration();
    private FileSystem fs;

    @Before
    public void mount() throws IOException {
        outer.add();
        inner.add();
        conf.set("fs.trash.interval", "60");
        conf.set("fs.defaultFS", "citius:///");
        fs = FileSystem.get(conf);
    }

    @After
    public void unmount() throws IOException {
        inner.close();
        outer.close();
        fs.delete(fs.getTrashRoot(null), true);
    }

    private void shell(String... arguments) throws Exception {
        assertEquals(0, ToolRunner.run(conf, new FsShell(), arguments));
    }

    private void createAndRemove(String name) throws Exception {
        touch(fs, new Path(name));
        shell("-rm", name);
        assertFalse(fs.exists(new Path(name)));
    }

    private int count(String pattern) throws IOException {
        return fs.globStatus(new Path(pattern)).length;
    }

    @Test
    public void eachMountHasATrashThatIsExpunged() throws Exception {
        List<String> files = List.of("/outermost", "/outer/inner2/x", "/outer/inner/x");
        List<String> roots = List.of("/user/" + USER + "/.Trash", "/outer/.Trash/" + USER, "/outer/inner/.Trash/" + USER);
        for (int i = 0; i < files.size(); i++) {
            createAndRemove(files.get(i));
            assertTrue(fs.exists(new Path(roots.get(i) + "/Current" + files.get(i))));
        }
        shell("-expunge");
        for (int i = 0; i < files.size(); i++) {
            assertEquals(1, count(roots.get(i) + "/[0-9]*" + files.get(i)));
        }
        shell("-expunge", "-immediate");
        for (String root : roots) {
            assertEquals(0, count(root + "/*"));
        }
    }

    @Test
    public void trashOfOtherUsersIsListedButNotExpunged() throws Exception {
        Path theirs = new Path("/outer/.Trash/somebody/200101000000/x");
        touch(fs, theirs);
        createAndRemove("/outer/x");
        assertEquals(1, fs.getTrashRoots(false).size());
        assertEquals(2, fs.getTrashRoots(true).size());
        shell("-expunge", "-immediate");
        assertTrue(fs.exists(theirs));
    }

    @Test
    public void namesThatAreTakenInTheTrashAreAvoided() throws Exception {
        createAndRemove("/outer/x");
        createAndRemove("/outer/x");
        createAndRemove("/outer/x/y/z");
        assertEquals(3, count("/outer/.Trash/*/Current/outer/x*"));
    }

    @Test
    public void fileInTheTrashIsDeletedForGood() throws Exception {
        createAndRemove("/outer/x");
        shell("-rm", "/outer/.Trash/" + USER + "/Current/outer/x");
        assertFalse(fs.listFiles(outer.path, true).hasNext());
    }
}
