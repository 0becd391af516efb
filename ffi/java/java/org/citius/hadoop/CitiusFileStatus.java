package org.citius.hadoop;

import org.apache.hadoop.fs.BlockLocation;
import org.apache.hadoop.fs.EtagSource;
import org.apache.hadoop.fs.FileStatus;
import org.apache.hadoop.fs.LocatedFileStatus;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.permission.FsPermission;
import org.citius.Metadata;

/** A status whose etag is the version of the file, as {@code citius stat} and the HTTP API show it. */
final class CitiusFileStatus extends FileStatus implements EtagSource {
    private static final long serialVersionUID = 1;

    private final long versionHigh;
    private final long versionLow;
    private final boolean hasAcl;

    /** Builds a status. An owner or a group that was never set is reported as {@code user}. */
    CitiusFileStatus(Metadata.Entry entry, FsPermission permission, String user, Path path) {
        super(entry.length, entry.isDirectory, 1, entry.blockBytes, entry.modifiedMs, entry.accessedMs, permission,
                entry.owner.isEmpty() ? user : entry.owner, entry.group.isEmpty() ? user : entry.group, path);
        versionHigh = entry.versionHigh;
        versionLow = entry.versionLow;
        hasAcl = entry.hasAcl;
    }

    /** Whether the path has an ACL. Hadoop's shell shows ACLs only if this is true. */
    @Override
    public boolean hasAcl() {
        return hasAcl;
    }

    /** Returns the file's version, or null for a directory or if the under-store's listing has no versions. */
    @Override
    public String getEtag() {
        return versionHigh == 0 && versionLow == 0 ? null : String.format("%016x%016x", versionHigh, versionLow);
    }

    /** A status that has the locations of the file's blocks as well as its etag. */
    static final class Located extends LocatedFileStatus implements EtagSource {
        private static final long serialVersionUID = 1;

        private final CitiusFileStatus status;

        Located(CitiusFileStatus status, BlockLocation[] locations) {
            super(status, locations);
            this.status = status;
        }

        @Override
        public String getEtag() {
            return status.getEtag();
        }
    }
}
