package org.citius.hadoop;

import java.io.FileNotFoundException;
import java.io.IOException;
import java.util.ArrayList;
import java.util.List;
import org.apache.hadoop.fs.FileStatus;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;
import org.citius.Metadata;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Locates Hadoop's trash directories. A file is moved to the trash by a rename, which cannot cross mounts. So the usual
 * trash in the home directory serves only its own mount, and every other mount has {@code MOUNT/.Trash/USER}, like an
 * encryption zone in HDFS.
 */
final class TrashRoots {
    private static final Logger LOG = LoggerFactory.getLogger(TrashRoots.class);

    private final FileSystem fs;
    private final Path homeTrash;
    private final String user;
    private final List<Metadata.Mount> mounts;

    TrashRoots(FileSystem fs, Path homeTrash, List<Metadata.Mount> mounts) {
        this.fs = fs;
        this.homeTrash = homeTrash;
        this.user = homeTrash.getParent().getName();
        this.mounts = mounts;
    }

    /** The user's trash for a path within Citius. */
    Path of(String name) {
        String mount = mountOf(name);
        return mount.equals(mountOf(homeTrash.toUri().getPath())) ? homeTrash : new Path(trashOfAllUsers(mount), user);
    }

    /**
     * Lists the trash roots outside the home directories. A mount that fails is skipped, so that the trash of the other
     * mounts can still be emptied.
     */
    List<FileStatus> inMounts(boolean allUsers) {
        List<FileStatus> roots = new ArrayList<>();
        for (Metadata.Mount mount : mounts) {
            if (mount.isReadOnly) {
                continue;
            }
            Path trash = trashOfAllUsers(mount.path);
            try {
                for (FileStatus root : fs.listStatus(trash)) {
                    if (root.isDirectory() && (allUsers || root.getPath().getName().equals(user))) {
                        roots.add(root);
                    }
                }
            } catch (FileNotFoundException error) {
                LOG.debug("There is no trash at {}", trash);
            } catch (IOException error) {
                LOG.warn("Cannot list the trash at {}; leaving it out", trash, error);
            }
        }
        return roots;
    }

    private Path trashOfAllUsers(String mount) {
        return fs.makeQualified(new Path(mount, FileSystem.TRASH_PREFIX));
    }

    /** The innermost mount point at or above a path. */
    private String mountOf(String name) {
        String innermost = "/";
        for (Metadata.Mount mount : mounts) {
            if (mount.path.length() > innermost.length() && (name + "/").startsWith(mount.path + "/")) {
                innermost = mount.path;
            }
        }
        return innermost;
    }
}
