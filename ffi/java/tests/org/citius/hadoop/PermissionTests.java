package org.citius.hadoop;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.FileNotFoundException;
import java.io.IOException;
import java.nio.file.Files;
import java.security.PrivilegedExceptionAction;
import java.util.EnumSet;
import java.util.List;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.CommonPathCapabilities;
import org.apache.hadoop.fs.CreateFlag;
import org.apache.hadoop.fs.FileContext;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.permission.AclEntry;
import org.apache.hadoop.fs.permission.AclEntryType;
import org.apache.hadoop.fs.permission.FsAction;
import org.apache.hadoop.fs.permission.FsPermission;
import org.apache.hadoop.security.AccessControlException;
import org.apache.hadoop.security.UserGroupInformation;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;
import org.junit.jupiter.api.io.TempDir;

/** Modes, ACLs and proxy users, with the tokens of ordinary users. */
final class PermissionTests {
    private static final Path FOLDER = new Path("citius:///permissions");
    private static final Path FILE = new Path(FOLDER, "file");

    @TempDir
    static java.nio.file.Path tokens;

    private FileSystem alice;

    @BeforeAll
    static void addUsers() throws Exception {
        for (String user : List.of("alice --groups=staff,ml", "bob --groups=ml", "carol --role=reader",
                "service --role=monitor --impersonate")) {
            String name = user.split(" ")[0];
            citius("user add " + user);
            Files.writeString(tokens.resolve(name), citius("token add " + name));
        }
    }

    @BeforeEach
    void createFolder() throws IOException {
        FOLDER.getFileSystem(new Configuration()).delete(FOLDER, true);
        alice = connect("alice");
        alice.mkdirs(FOLDER);
        alice.create(FILE).close();
    }

    @Test
    void theShellShowsAndChangesAcls() throws Exception {
        assertTrue(alice.hasPathCapability(FOLDER, CommonPathCapabilities.FS_ACLS));
        shell("-setfacl -R -m user:bob:rw-,default:group:ml:r-x", FOLDER);
        String defaults = " default:user::rwx default:group::r-x default:group:ml:r-x default:mask::r-x default:other::r-x";
        assertEquals("user::rwx user:bob:rw- group::r-x mask::rwx other::r-x" + defaults, getfacl(FOLDER));
        shell("-chmod 640", FILE);
        assertEquals("user::rw- user:bob:rw- #effective:r-- group::r-- mask::r-- other::---", getfacl(FILE));
        assertTrue(shell("-ls", FOLDER).contains("-rw-r-----+"));
        assertTrue(alice.listLocatedStatus(FOLDER).next().hasAcl());

        shell("-setfacl -x user:bob", FILE);
        assertEquals("user::rw- group::r-- mask::r-- other::---", getfacl(FILE));
        shell("-setfacl --set user::rwx,user:carol:r-x,group::---,other::---", FOLDER);
        String access = "user::rwx user:carol:r-x group::--- mask::r-x other::---";
        assertEquals(access + defaults, getfacl(FOLDER));
        shell("-setfacl -k", FOLDER);
        assertEquals(access, getfacl(FOLDER));
        shell("-setfacl -b", FOLDER);
        assertEquals("user::rwx group::--- other::---", getfacl(FOLDER));
        assertFalse(alice.getFileStatus(FOLDER).hasAcl());
    }

    @Test
    void aFileContextHasTheSameAcls() throws Exception {
        FileContext context = FileContext.getFileContext(FOLDER.toUri(), settings("alice"));
        context.setAcl(FOLDER, acl("user:bob:rwx,default:other::---"));
        context.modifyAclEntries(FOLDER, acl("user:carol:r--"));
        context.removeAclEntries(FOLDER, AclEntry.parseAclSpec("user:bob", false));
        context.removeDefaultAcl(FOLDER);
        assertEquals(acl("user:carol:r--,group::r-x"), context.getAclStatus(FOLDER).getEntries());
        context.removeAcl(FOLDER);
        AclEntry injected = new AclEntry.Builder().setType(AclEntryType.USER).setName("bob:rwx,user:carol").build();
        assertThrows(IOException.class, () -> context.modifyAclEntries(FOLDER, List.of(injected)));
        assertEquals(List.of(), context.getAclStatus(FOLDER).getEntries());
        context.access(FOLDER, FsAction.ALL);
    }

    @Test
    void refusalsNameTheMissingRightAndAccessPredictsThem() throws Exception {
        FileSystem bob = connect("bob");
        Path missing = new Path(FOLDER, "missing");
        alice.setPermission(FILE, new FsPermission("400"));
        assertRefused("alice lacks the right w", () -> alice.access(FILE, FsAction.WRITE), () -> alice.create(FILE));
        assertRefused("bob lacks the right r on /permissions/file", () -> bob.access(FILE, FsAction.READ), () -> bob.open(FILE));
        assertRefused("bob lacks the right w on /permissions:", () -> bob.access(FOLDER, FsAction.WRITE),
                () -> bob.create(missing), () -> bob.mkdirs(missing), () -> bob.delete(FILE, false), () -> bob.rename(FILE, missing));
        assertRefused("only the owner", () -> bob.removeAcl(FILE), () -> bob.setPermission(FILE, new FsPermission("666")));
        assertThrows(FileNotFoundException.class, () -> bob.access(missing, FsAction.READ));
        FILE.getFileSystem(new Configuration()).access(FILE, FsAction.READ_WRITE);

        alice.modifyAclEntries(FILE, acl("group:ml:rw-,user:carol:rw-"));
        bob.access(FILE, FsAction.READ_WRITE);
        bob.open(FILE).close();
        FileSystem carol = connect("carol");
        assertRefused("needs the role writer", () -> carol.access(FILE, FsAction.WRITE), () -> carol.create(FILE));
        alice.setPermission(FOLDER, new FsPermission("700"));
        assertRefused("bob lacks the right x", () -> bob.access(FILE, FsAction.READ), () -> bob.getAclStatus(FILE));
    }

    @Test
    void newPathsGetTheirPermissionWithoutTheUmask() throws Exception {
        assertEquals("rw-r--r-- alice staff", describe(FILE));
        assertEquals("r--r----- alice staff", describe(create(alice, "new/parents/file", "462")));
        citius("chown alice:ml /permissions");
        citius("chmod 2755 /permissions");
        alice.setPermission(FOLDER, new FsPermission("775"));
        alice.getConf().set(FsPermission.UMASK_LABEL, "077");
        Path file = new Path(FOLDER, "private/file");
        alice.mkdirs(file.getParent());
        alice.create(file).close();
        assertEquals("rwx------ alice ml", describe(file.getParent()));
        assertEquals("rw------- alice ml", describe(file));

        alice.setPermission(FILE, new FsPermission("666"));
        assertEquals("rw-rw-rw- alice staff", describe(create(connect("bob"), "file", "640")));
    }

    @Test
    void aDefaultAclTakesThePlaceOfTheUmask() throws Exception {
        alice.modifyAclEntries(FOLDER, acl("default:user:bob:rwx,default:other::---"));
        for (String umask : List.of("022", "077")) {
            alice.getConf().set(FsPermission.UMASK_LABEL, umask);
            Path file = new Path(FOLDER, umask + "/file");
            alice.mkdirs(file.getParent(), new FsPermission("775"));
            alice.create(file).close();
            assertEquals("rwxrwx--- alice staff", describe(file.getParent()));
            assertEquals("user::rw- user:bob:rwx #effective:rw- group::r-x #effective:r-- mask::rw- other::---", getfacl(file));
            assertEquals("rw-r----- alice staff", describe(create(alice, umask + "/new/file", "644")));

            FileContext context = FileContext.getFileContext(FOLDER.toUri(), alice.getConf());
            Path other = new Path(FOLDER, umask + "/context/file");
            context.mkdir(other.getParent(), null, false);
            context.create(other, EnumSet.of(CreateFlag.CREATE)).close();
            assertEquals(getfacl(file.getParent()) + getfacl(file), getfacl(other.getParent()) + getfacl(other));
        }
    }

    @Test
    void aServiceHasTheRightsOfEachProxyUser() throws Exception {
        Configuration conf = settings("service");
        conf.unset("fs.citius.impl.disable.cache");
        Path secret = doAs("alice", () -> create(FOLDER.getFileSystem(conf), "secret", "600"));
        assertEquals("rw------- alice staff", describe(secret));
        PrivilegedExceptionAction<FileContext> context = () -> FileContext.getFileContext(FOLDER.toUri(), conf);
        doAs("alice", context).open(secret).close();
        assertRefused("bob lacks the right r", () -> doAs("bob", () -> FOLDER.getFileSystem(conf).open(secret)),
                () -> doAs("bob", context).open(secret));

        conf.set("fs.citius.act.for", "carol");
        assertRefused("carol lacks the right r", () -> context.run().open(secret));
        doAs("alice", context).open(secret).close();
    }

    @Test
    void onlyBuiltInUsersKeepTheirOwnRightsForAProxyUser() throws Exception {
        assertRefused("may not act for", () -> doAs("bob", () -> connect("alice").exists(FILE)),
                () -> doAs("unknown", () -> connect("service").exists(FILE)));
        assertTrue(doAs("unknown", () -> FILE.getFileSystem(new Configuration()).delete(FILE, false)));
    }

    private static String citius(String arguments) throws Exception {
        Process process = new ProcessBuilder(("citius " + arguments).split(" ")).redirectErrorStream(true).start();
        String output = new String(process.getInputStream().readAllBytes());
        assertEquals(0, process.waitFor(), output);
        return output;
    }

    private static Configuration settings(String user) {
        Configuration conf = new Configuration();
        conf.set("fs.citius.token.file", tokens.resolve(user).toString());
        conf.setBoolean("fs.citius.impl.disable.cache", true);
        return conf;
    }

    private static FileSystem connect(String user) throws IOException {
        return FOLDER.getFileSystem(settings(user));
    }

    private static <T> T doAs(String user, PrivilegedExceptionAction<T> action) throws Exception {
        return UserGroupInformation.createProxyUser(user, UserGroupInformation.getLoginUser()).doAs(action);
    }

    private static List<AclEntry> acl(String entries) {
        return AclEntry.parseAclSpec(entries, true);
    }

    private static Path create(FileSystem fs, String name, String mode) throws IOException {
        Path path = new Path(FOLDER, name);
        try (var out = fs.create(path, new FsPermission(mode), true, 4096, (short) 1, 1 << 20, null)) {
            out.write(1);
        }
        return path;
    }

    private String describe(Path path) throws IOException {
        var status = alice.getAclStatus(path);
        return status.getPermission() + " " + status.getOwner() + " " + status.getGroup();
    }

    private static String shell(String arguments, Path path) throws Exception {
        return ProgramTests.shell(settings("alice"), 0, (arguments + " " + path).split(" "));
    }

    /** The entries that the shell prints, on one line. */
    private static String getfacl(Path path) throws Exception {
        return shell("-getfacl", path).replaceAll("# .*", "").replaceAll("\\s+", " ").trim();
    }

    private static void assertRefused(String reason, Executable... calls) {
        for (Executable call : calls) {
            String message = assertThrows(AccessControlException.class, call).getMessage();
            assertTrue(message.contains(reason), message);
        }
    }
}
