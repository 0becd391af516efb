package org.citius.hadoop;

import java.util.function.BooleanSupplier;
import org.apache.hadoop.fs.BlockLocation;
import org.apache.hadoop.fs.EtagSource;
import org.apache.hadoop.fs.FileStatus;
import org.apache.hadoop.fs.LocatedFileStatus;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.permission.FsPermission;

/** A status whose etag is the version of the file, as {@code citius stat} and the HTTP API show it. */
final class CitiusFileStatus extends FileStatus implements EtagSource {
    private static final long serialVersionUID = 1;

    private final long versionHigh;
    private final long versionLow;
    /** Null once it has answered, and if there can be no ACL. */
    private transient BooleanSupplier aclLookup;
    private boolean hasAcl;

    /** The user stands in for an owner or a group that was never set. */
    CitiusFileStatus(Record.Entry entry, FsPermission permission, String user, Path path, BooleanSupplier aclLookup) {
        super(entry.length, entry.isDirectory, 1, entry.blockBytes, entry.modifiedMs, entry.accessedMs, permission,
                entry.owner.isEmpty() ? user : entry.owner, entry.group.isEmpty() ? user : entry.group, path);
        versionHigh = entry.versionHigh;
        versionLow = entry.versionLow;
        // An ACL always comes with a mode.
        this.aclLookup = entry.mode < 0 ? null : aclLookup;
    }

    /** Asks the master at the first call, because listings do not tell. The shell shows ACLs only if this is true. */
    @Override
    public synchronized boolean hasAcl() {
        if (aclLookup != null) {
            hasAcl = aclLookup.getAsBoolean();
            aclLookup = null;
        }
        return hasAcl;
    }

    /** Null for a directory, and in the listing of an under-store that lists no versions. */
    @Override
    public String getEtag() {
        return versionHigh == 0 && versionLow == 0 ? null : String.format("%016x%016x", versionHigh, versionLow);
    }

    /** The same with the locations of the blocks. */
    static final class Located extends LocatedFileStatus implements EtagSource {
        private static final long serialVersionUID = 1;

        private final CitiusFileStatus status;

        Located(CitiusFileStatus status, BlockLocation[] locations) {
            // The constructor that copies a status would call hasAcl for each entry of a listing.
            super(status.getLen(), status.isDirectory(), status.getReplication(), status.getBlockSize(),
                    status.getModificationTime(), status.getAccessTime(), status.getPermission(), status.getOwner(),
                    status.getGroup(), null, status.getPath(), NONE, locations);
            this.status = status;
        }

        @Override
        public boolean hasAcl() {
            return status.hasAcl();
        }

        @Override
        public String getEtag() {
            return status.getEtag();
        }
    }
}
