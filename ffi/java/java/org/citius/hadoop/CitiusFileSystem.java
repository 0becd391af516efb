package org.citius.hadoop;

import java.io.FileNotFoundException;
import java.io.IOException;
import java.net.URI;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collection;
import java.util.EnumSet;
import java.util.List;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.BlockLocation;
import org.apache.hadoop.fs.CommonPathCapabilities;
import org.apache.hadoop.fs.CreateFlag;
import org.apache.hadoop.fs.FSDataInputStream;
import org.apache.hadoop.fs.FSDataOutputStream;
import org.apache.hadoop.fs.FileAlreadyExistsException;
import org.apache.hadoop.fs.FileChecksum;
import org.apache.hadoop.fs.FileStatus;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.LocatedFileStatus;
import org.apache.hadoop.fs.Options.Rename;
import org.apache.hadoop.fs.ParentNotDirectoryException;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.PathFilter;
import org.apache.hadoop.fs.RemoteIterator;
import org.apache.hadoop.fs.permission.AclEntry;
import org.apache.hadoop.fs.permission.AclEntryScope;
import org.apache.hadoop.fs.permission.AclStatus;
import org.apache.hadoop.fs.permission.FsAction;
import org.apache.hadoop.fs.permission.FsPermission;
import org.apache.hadoop.security.UserGroupInformation;
import org.apache.hadoop.util.Progressable;
import org.apache.hadoop.util.functional.RemoteIterators;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * The file system {@code citius://HOST:PORT/PATH}. Without a host, settings and environment name the cluster, as
 * {@link Cluster} describes.
 *
 * <p>The master enforces owners and permissions for the user of the token, or for the user that it acts for. Until they are set,
 * paths are shown to belong to the current user and are open to everyone.
 */
public class CitiusFileSystem extends FileSystem {
    static final String SCHEME = Cluster.SCHEME;

    /** Hides the inherited logger, whose type differs between releases of Hadoop. */
    private static final Logger LOG = LoggerFactory.getLogger(CitiusFileSystem.class);
    private static final long BLOCK_BYTES = 64 << 20;
    private static final FsPermission FILE_PERMISSION = new FsPermission((short) 0666);
    private static final FsPermission DIRECTORY_PERMISSION = new FsPermission((short) 0777);
    /** The umask that the master applies. */
    private static final int MASTER_UMASK = 022;

    private URI uri;
    private long client;
    private TableGuard tables;
    private String user;
    private String writeType;
    private boolean uploadsAtCommit;
    private Path workingDirectory;
    /** Null until it is needed. */
    private volatile Boolean isSuperuser;

    @Override
    public void initialize(URI name, Configuration conf) throws IOException {
        super.initialize(name, conf);
        setConf(conf);
        String authority = name.getAuthority();
        uri = URI.create(SCHEME + "://" + (authority == null ? "/" : authority));
        UserGroupInformation caller = UserGroupInformation.getCurrentUser();
        user = caller.getShortUserName();
        workingDirectory = getHomeDirectory();
        writeType = Cluster.setting(conf::get, "fs.citius.write.type");
        uploadsAtCommit = conf.getBoolean("fs.citius.upload.at.commit", false);
        Cluster cluster = new Cluster(name, conf::get);
        if (caller.getRealUser() != null) {
            cluster.actForProxyUser(user);
        }
        client = connect(cluster);
        tables = new TableGuard(client, uri);
    }

    /** Returns the client that {@link #close} releases. */
    long connect(Cluster cluster) throws IOException {
        return cluster.connect();
    }

    @Override
    public void close() throws IOException {
        try {
            super.close();
        } finally {
            Native.release(client);
        }
    }

    @Override
    public String getScheme() {
        return SCHEME;
    }

    @Override
    public URI getUri() {
        return uri;
    }

    @Override
    protected int getDefaultPort() {
        return Cluster.DEFAULT_PORT;
    }

    /** There are no delegation tokens. The inherited method would look up the name of a cluster as a host. */
    @Override
    public String getCanonicalServiceName() {
        return null;
    }

    @Override
    public Path getWorkingDirectory() {
        return workingDirectory;
    }

    @Override
    public void setWorkingDirectory(Path directory) {
        workingDirectory = makeQualified(directory);
    }

    @Override
    @SuppressWarnings("deprecation")
    public long getDefaultBlockSize() {
        return BLOCK_BYTES;
    }

    @Override
    public boolean hasPathCapability(Path path, String capability) throws IOException {
        // The inherited method also checks the arguments.
        return super.hasPathCapability(path, capability)
                || capability.equalsIgnoreCase(CommonPathCapabilities.ETAGS_AVAILABLE)
                || capability.equalsIgnoreCase(CommonPathCapabilities.FS_APPEND)
                || capability.equalsIgnoreCase(CommonPathCapabilities.FS_ACLS)
                || capability.equalsIgnoreCase(CommonPathCapabilities.FS_PERMISSIONS)
                || capability.equalsIgnoreCase(CommonPathCapabilities.FS_TRUNCATE)
                || capability.equalsIgnoreCase(CommonPathCapabilities.ABORTABLE_STREAM);
    }

    /** The commands of this cluster whose outputs are recomputed when they are lost. */
    public Lineages lineages() {
        return new Lineages(client);
    }

    // --- files

    @Override
    public FSDataInputStream open(Path path, int bufferSize) throws IOException {
        String name = nameOf(path);
        tables.checkOpen(name);
        long file = Native.open(client, name);
        statistics.incrementReadOps(1);
        return new FSDataInputStream(new CitiusInputStream(file, name, statistics));
    }

    @Override
    public FSDataOutputStream create(Path path, FsPermission permission, boolean overwrite, int bufferSize,
            short replication, long blockSize, Progressable progress) throws IOException {
        return create(path, permission, overwrite, true);
    }

    @Override
    public FSDataOutputStream createNonRecursive(Path path, FsPermission permission, EnumSet<CreateFlag> flags,
            int bufferSize, short replication, long blockSize, Progressable progress) throws IOException {
        if (flags.contains(CreateFlag.APPEND) && (!flags.contains(CreateFlag.CREATE) || exists(path))) {
            return append(path, bufferSize, progress);
        }
        return create(path, permission, flags.contains(CreateFlag.OVERWRITE), false);
    }

    private FSDataOutputStream create(Path path, FsPermission permission, boolean overwrite, boolean parents)
            throws IOException {
        String type = uploadsAtCommit && isUncommitted(makeQualified(path).getParent()) ? "async-through" : writeType;
        int mode = isChosen(permission, FILE_PERMISSION) ? initialMode(path, false, permission) : Native.NO_MODE;
        CitiusOutputStream out = CitiusOutputStream.create(client, nameToChange(path), overwrite, parents, mode, type);
        statistics.incrementWriteOps(1);
        return new HadoopOutputStream(out, statistics, 0, getConf().getBoolean("fs.citius.syncable", false));
    }

    @Override
    public FSDataOutputStream append(Path path, int bufferSize, Progressable progress) throws IOException {
        long length = getFileStatus(path).getLen();
        statistics.incrementWriteOps(1);
        return new HadoopOutputStream(CitiusOutputStream.append(client, nameToChange(path), writeType), statistics, length, true);
    }

    @Override
    public boolean truncate(Path path, long length) throws IOException {
        long before = getFileStatus(path).getLen();
        if (length < 0 || length > before) {
            throw new IllegalArgumentException("cannot truncate " + path + " of " + before + " bytes to " + length);
        }
        statistics.incrementWriteOps(1);
        long writer = Native.edit(client, nameToChange(path), writeType);
        try {
            Native.truncate(writer, length);
            Native.complete(writer);
        } finally {
            Native.release(writer);
        }
        return true;
    }

    @Override
    public FileChecksum getFileChecksum(Path path) throws IOException {
        return Checksums.ofWhole(client, nameOf(path));
    }

    @Override
    public FileChecksum getFileChecksum(Path path, long length) throws IOException {
        return Checksums.ofStart(client, nameOf(path), length, getConf());
    }

    // --- namespace

    /**
     * Renames atomically. Moves into the target if that is a directory. Returns false if it is a file, or if there is nothing
     * to rename.
     */
    @Override
    public boolean rename(Path from, Path to) throws IOException {
        String source = nameToChange(from);
        String target = nameToChange(to);
        statistics.incrementWriteOps(1);
        if (target.startsWith(source + "/")) {
            return false;
        }
        if (source.equals(target)) {
            return isFile(source);
        }
        try {
            Native.rename(client, source, target, false);
            return true;
        } catch (FileNotFoundException error) {
            LOG.debug("rename returns false", error);
            return false;
        } catch (FileAlreadyExistsException error) {
            if (isFile(target)) {
                return false;
            }
        }
        String inside = nameToChange(child(to, from.getName()));
        try {
            if (!source.equals(inside)) {
                Native.rename(client, source, inside, false);
            }
            return true;
        } catch (FileAlreadyExistsException error) {
            return false;
        }
    }

    /**
     * Renames to exactly the given path. Throws FileAlreadyExistsException if anything is there, unless
     * {@link Rename#OVERWRITE} allows to replace a file, or an empty directory by another directory.
     *
     * <p>Atomic, except that an empty directory is deleted first.
     */
    @Override
    @SuppressWarnings("deprecation")
    public void rename(Path from, Path to, Rename... options) throws IOException {
        boolean overwrite = Arrays.asList(options).contains(Rename.OVERWRITE);
        String source = nameToChange(from);
        String target = nameToChange(to);
        statistics.incrementWriteOps(1);
        if (source.equals(target)) {
            getFileStatus(from);
            throw new FileAlreadyExistsException(source + " cannot be renamed to itself");
        }
        try {
            Native.rename(client, source, target, overwrite);
        } catch (FileAlreadyExistsException error) {
            if (!overwrite || isFile(source) || isFile(target)) {
                throw error;
            }
            Native.delete(client, target, false);
            Native.rename(client, source, target, false);
        }
    }

    private boolean isFile(String name) throws IOException {
        return !new Record(Native.stat(client, name)).nextEntry().isDirectory;
    }

    @Override
    public boolean delete(Path path, boolean recursive) throws IOException {
        String name = nameToChange(path);
        if (name.equals("/")) {
            if (!recursive && listStatus(path).length > 0) {
                throw new IOException("the root directory is not empty");
            }
            return false;
        }
        statistics.incrementWriteOps(1);
        boolean existed = Native.delete(client, name, recursive);
        Path deleted = makeQualified(path);
        // A commit ends by deleting its staging directory, whichever process has renamed the files out of it.
        if (uploadsAtCommit && existed && isUncommitted(deleted) && !isUncommitted(deleted.getParent())) {
            Native.waitForCommit(client, nameOf(deleted.getParent()));
        }
        return existed;
    }

    /** Whether a directory is, or is in, one where a job collects its output. The masters hold back uploads from there. */
    private static boolean isUncommitted(Path directory) {
        return directory != null && (directory.getName().equals("_temporary")
                || directory.getName().startsWith(".spark-staging-") || isUncommitted(directory.getParent()));
    }

    @Override
    public boolean mkdirs(Path path, FsPermission permission) throws IOException {
        statistics.incrementWriteOps(1);
        try {
            int mode = isChosen(permission, DIRECTORY_PERMISSION) ? initialMode(path, true, permission) : Native.NO_MODE;
            Native.mkdirs(client, nameOf(path), mode);
        } catch (ParentNotDirectoryException error) {
            // Hadoop allows both, but the trash of 3.3 chooses another name only after this one.
            throw new FileAlreadyExistsException(error.getMessage());
        }
        return true;
    }

    private int initialMode(Path path, boolean isDirectory, FsPermission permission) throws IOException {
        return Native.initialMode(client, nameOf(path), isDirectory, masked(permission), unmasked(permission));
    }

    /**
     * Whether a new path may need another mode than the master gives it. The umask alone does not count for superusers, whose
     * files would otherwise all stay in the log.
     */
    private boolean isChosen(FsPermission permission, FsPermission byDefault) throws IOException {
        return permission != null && (unmasked(permission) != byDefault.toShort() || masked(permission) != masked(byDefault)
                || masked(permission) != (byDefault.toShort() & ~MASTER_UMASK) && !isSuperuser());
    }

    private boolean isSuperuser() throws IOException {
        if (isSuperuser == null) {
            isSuperuser = Native.isSuperuser(client);
        }
        return isSuperuser;
    }

    private int masked(FsPermission permission) {
        return permission.toShort() & ~FsPermission.getUMask(getConf()).toShort();
    }

    /** Some of Hadoop's methods have applied the umask already. */
    private static int unmasked(FsPermission permission) {
        return (permission.getUnmasked() == null ? permission : permission.getUnmasked()).toShort();
    }

    @Override
    public void setTimes(Path path, long modified, long accessed) throws IOException {
        statistics.incrementWriteOps(1);
        Native.setTimes(client, nameOf(path), modified, accessed);
    }

    @Override
    public void setPermission(Path path, FsPermission permission) throws IOException {
        statistics.incrementWriteOps(1);
        Native.setMode(client, nameOf(path), permission.toShort());
    }

    @Override
    public void setOwner(Path path, String owner, String group) throws IOException {
        statistics.incrementWriteOps(1);
        Native.setOwner(client, nameOf(path), owner, group);
    }

    @Override
    public FileStatus getFileStatus(Path path) throws IOException {
        statistics.incrementReadOps(1);
        return status(new Record(Native.stat(client, nameOf(path))).nextEntry(), makeQualified(path));
    }

    @Override
    public FileStatus[] listStatus(Path path) throws IOException {
        FileStatus status = getFileStatus(path);
        if (!status.isDirectory()) {
            return new FileStatus[] {status};
        }
        List<FileStatus> entries = new ArrayList<>();
        long listing = Native.list(client, nameOf(path));
        try {
            for (;;) {
                Record page = new Record(Native.nextPage(listing));
                if (!page.hasNext()) {
                    return entries.toArray(new FileStatus[0]);
                }
                while (page.hasNext()) {
                    Record.Entry entry = page.nextEntry();
                    entries.add(status(entry, child(status.getPath(), entry.name)));
                }
            }
        } finally {
            Native.release(listing);
        }
    }

    @Override
    protected RemoteIterator<LocatedFileStatus> listLocatedStatus(Path path, PathFilter filter) throws IOException {
        return RemoteIterators.mappingRemoteIterator(RemoteIterators.remoteIteratorFromArray(listStatus(path, filter)),
                status -> new CitiusFileStatus.Located((CitiusFileStatus) status,
                        status.isFile() ? getFileBlockLocations(status, 0, status.getLen()) : null));
    }

    @Override
    public BlockLocation[] getFileBlockLocations(FileStatus status, long start, long length) throws IOException {
        if (status == null) {
            return null;
        }
        if (start < 0 || length < 0) {
            throw new IllegalArgumentException("start " + start + " or length " + length + " is negative");
        }
        if (start >= status.getLen()) {
            return new BlockLocation[0];
        }
        long file = Native.open(client, nameOf(status.getPath()));
        try {
            List<BlockLocation> locations = new ArrayList<>();
            Record record = new Record(Native.locations(file, start, length));
            while (record.hasNext()) {
                Record.Location block = record.nextLocation();
                String[] address = {block.address};
                locations.add(new BlockLocation(address, new String[] {block.host}, block.offset, block.length));
            }
            return locations.toArray(new BlockLocation[0]);
        } finally {
            Native.release(file);
        }
    }

    private FileStatus status(Record.Entry entry, Path path) {
        FsPermission unset = entry.isDirectory ? DIRECTORY_PERMISSION : FILE_PERMISSION;
        FsPermission permission = entry.mode < 0 ? unset : new FsPermission((short) entry.mode);
        return new CitiusFileStatus(entry, permission, user, path);
    }

    // --- ACLs

    @Override
    public AclStatus getAclStatus(Path path) throws IOException {
        statistics.incrementReadOps(1);
        return Acls.status(new Record(Native.permissions(client, nameOf(path))).nextPermissions(), user);
    }

    /** As in HDFS, the access or the default ACL stays if there is no entry for it. */
    @Override
    public void setAcl(Path path, List<AclEntry> entries) throws IOException {
        changeAcl(path, Acls.REPLACE, entries);
    }

    @Override
    public void modifyAclEntries(Path path, List<AclEntry> entries) throws IOException {
        changeAcl(path, Acls.MODIFY, entries);
    }

    @Override
    public void removeAclEntries(Path path, List<AclEntry> entries) throws IOException {
        changeAcl(path, Acls.REMOVE, entries);
    }

    @Override
    public void removeDefaultAcl(Path path) throws IOException {
        statistics.incrementWriteOps(1);
        Native.changeAcl(client, nameOf(path), Acls.REPLACE, null, "");
    }

    @Override
    public void removeAcl(Path path) throws IOException {
        statistics.incrementWriteOps(1);
        Native.changeAcl(client, nameOf(path), Acls.REPLACE, "", "");
    }

    /** The inherited method knows neither ACLs nor the cluster's users and groups. */
    @Override
    public void access(Path path, FsAction rights) throws IOException {
        statistics.incrementReadOps(1);
        Native.access(client, nameOf(path), rights.ordinal());
    }

    private void changeAcl(Path path, int kind, List<AclEntry> entries) throws IOException {
        statistics.incrementWriteOps(1);
        Native.changeAcl(client, nameOf(path), kind, Acls.text(entries, AclEntryScope.ACCESS),
                Acls.text(entries, AclEntryScope.DEFAULT));
    }

    // --- trash

    @Override
    public Path getTrashRoot(Path path) {
        if (path != null) {
            try {
                return trashRoots().of(nameOf(path));
            } catch (IOException error) {
                // This method cannot fail. The move to the wrong trash will, and then nothing is deleted.
                LOG.warn("Cannot find the mount of {}; using the trash in the home directory", path, error);
            }
        }
        return super.getTrashRoot(path);
    }

    @Override
    public Collection<FileStatus> getTrashRoots(boolean allUsers) {
        List<FileStatus> roots = new ArrayList<>(super.getTrashRoots(allUsers));
        try {
            roots.addAll(trashRoots().inMounts(allUsers));
        } catch (IOException error) {
            LOG.warn("Cannot list the mounts; leaving out their trash", error);
        }
        return roots;
    }

    private TrashRoots trashRoots() throws IOException {
        return new TrashRoots(this, super.getTrashRoot(null), new Record(Native.mounts(client)));
    }

    // --- paths

    /** The inherited method ignores the address of a path without a scheme, {@code //HOST:PORT/PATH}. */
    @Override
    protected void checkPath(Path path) {
        super.checkPath(path);
        if (path.toUri().getScheme() == null) {
            Cluster.checkPath(uri, path.toUri());
        }
    }

    /** Hadoop would take the start of a name with a colon for a scheme. */
    private static Path child(Path directory, String name) {
        return new Path(directory, new Path(null, null, name));
    }

    private String nameToChange(Path path) throws IOException {
        String name = nameOf(path);
        tables.checkChange(name);
        return name;
    }

    /** The path within Citius. */
    private String nameOf(Path path) {
        return makeQualified(path).toUri().getPath();
    }
}
