package org.citius.hadoop;

import java.io.IOException;
import java.util.List;
import java.util.Locale;
import java.util.Objects;
import java.util.StringJoiner;
import org.apache.hadoop.fs.permission.AclEntry;
import org.apache.hadoop.fs.permission.AclEntryScope;
import org.apache.hadoop.fs.permission.AclEntryType;
import org.apache.hadoop.fs.permission.AclStatus;
import org.apache.hadoop.fs.permission.FsAction;
import org.apache.hadoop.fs.permission.FsPermission;
import org.citius.Metadata;

/** Converts between Hadoop's ACLs and those of the native library, which are text such as {@code user::rwx,group:ml:r-x}. */
final class Acls {
    private Acls() {}

    /**
     * Builds Hadoop's ACL status. As in HDFS, it omits the entries that the mode already shows. A missing owner or
     * group is reported as {@code user}.
     */
    static AclStatus status(Metadata.Permissions found, String user) {
        FsPermission mode = new FsPermission((short) found.mode);
        AclStatus.Builder status = new AclStatus.Builder().setPermission(mode).stickyBit(mode.getStickyBit())
                .owner(found.owner.isEmpty() ? user : found.owner).group(found.group.isEmpty() ? user : found.group);
        List<AclEntry> access = AclEntry.parseAclSpec(found.access, true);
        boolean hasMask = access.stream().anyMatch(entry -> entry.getType() == AclEntryType.MASK);
        for (AclEntry entry : access) {
            if (entry.getName() != null || hasMask && entry.getType() == AclEntryType.GROUP) {
                status.addEntry(entry);
            }
        }
        return status.addEntries(AclEntry.parseAclSpec(found.defaults.replaceAll("[^,]+", "default:$0"), true)).build();
    }

    /** Formats the entries of one scope as text, or returns null if there are none. */
    static String text(List<AclEntry> entries, AclEntryScope scope) throws IOException {
        StringJoiner text = new StringJoiner(",");
        for (AclEntry entry : entries) {
            String name = Objects.requireNonNullElse(entry.getName(), "");
            if (name.contains(",")) {
                throw new IOException("'" + name + "' is no name of a user or a group: it has a comma");
            }
            if (entry.getScope() == scope) {
                FsAction rights = Objects.requireNonNullElse(entry.getPermission(), FsAction.NONE);
                text.add(entry.getType().name().toLowerCase(Locale.ROOT) + ":" + name + ":" + rights.SYMBOL);
            }
        }
        return text.length() == 0 ? null : text.toString();
    }
}
