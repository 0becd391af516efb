package org.citius;

import java.io.IOException;
import java.nio.file.FileSystemException;
import java.nio.file.Files;
import java.nio.file.LinkOption;
import java.nio.file.Path;
import java.nio.file.attribute.FileTime;
import java.nio.file.attribute.GroupPrincipal;
import java.nio.file.attribute.PosixFileAttributeView;
import java.nio.file.attribute.PosixFileAttributes;
import java.nio.file.attribute.PosixFilePermission;
import java.nio.file.attribute.UserPrincipal;
import java.util.EnumSet;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;

/** The basic, owner and POSIX attributes of a path. */
final class AttributeView implements PosixFileAttributeView {
    static final Set<String> NAMES = Set.of("basic", "owner", "posix");
    static final int UMASK = 022;

    private static final int OWNER_READ = 0400;

    private final CitiusPath path;
    private final boolean followsLinks;

    AttributeView(Path path, LinkOption... options) {
        this.path = CitiusPath.of(path);
        this.followsLinks = !List.of(options).contains(LinkOption.NOFOLLOW_LINKS);
    }

    static int modeOf(Set<?> permissions) {
        return permissions.stream().mapToInt(permission -> OWNER_READ >> ((PosixFilePermission) permission).ordinal()).sum();
    }

    @Override
    public String name() {
        return "posix";
    }

    @Override
    public Attributes readAttributes() throws IOException {
        Attributes attributes = readBasic();
        if (attributes.entry != null) {
            // The entry has only what was set, and not what the path inherits.
            attributes.permissions = path.client().permissions(path.name());
        }
        return attributes;
    }

    /** Costs one request, or none while the client has the path cached; and one more if links are not followed. */
    Attributes readBasic() throws IOException {
        Optional<String> target = followsLinks ? Optional.empty() : path.client().readLink(path.name());
        return target.isPresent() ? new Attributes(null, target.get().length()) : new Attributes(path.client().stat(path.name()), 0);
    }

    /** As {@link Files#readAttributes(Path, String, LinkOption...)}. */
    Map<String, Object> read(String selection) throws IOException {
        String view = viewOf(selection);
        PosixFileAttributes found = view.equals("basic") ? readBasic() : readAttributes();
        Map<String, Object> all = new HashMap<>();
        if (!view.equals("owner")) {
            all.putAll(Map.of("size", found.size(), "isDirectory", found.isDirectory(), "isRegularFile", found.isRegularFile(),
                    "isSymbolicLink", found.isSymbolicLink(), "isOther", false, "lastModifiedTime", found.lastModifiedTime(),
                    "lastAccessTime", found.lastAccessTime(), "creationTime", found.creationTime()));
            all.put("fileKey", null);
        }
        if (!view.equals("basic")) {
            all.put("owner", found.owner());
        }
        if (view.equals("posix")) {
            all.putAll(Map.of("group", found.group(), "permissions", found.permissions()));
        }
        List<String> wanted = List.of(selection.substring(selection.indexOf(':') + 1).split(","));
        for (String name : wanted) {
            if (!name.equals("*") && !all.containsKey(name)) {
                throw new IllegalArgumentException("'" + name + "' not recognized");
            }
        }
        all.keySet().removeIf(name -> !wanted.contains(name) && !wanted.contains("*"));
        return all;
    }

    /** As {@link Files#setAttribute}. */
    void set(String attribute, Object value) throws IOException {
        viewOf(attribute);
        switch (attribute.substring(attribute.indexOf(':') + 1)) {
            case "lastModifiedTime":
                setTimes((FileTime) value, null, null);
                break;
            case "lastAccessTime":
                setTimes(null, (FileTime) value, null);
                break;
            case "creationTime":
                break;
            case "permissions":
                target().setMode(path.name(), modeOf((Set<?>) value));
                break;
            case "owner":
                setOwner((UserPrincipal) value);
                break;
            case "group":
                setGroup((GroupPrincipal) value);
                break;
            default:
                throw new IllegalArgumentException("'" + attribute + "' not recognized");
        }
    }

    private static String viewOf(String selection) {
        String view = selection.contains(":") ? selection.substring(0, selection.indexOf(':')) : "basic";
        if (!NAMES.contains(view)) {
            throw new UnsupportedOperationException("View '" + view + "' not available");
        }
        return view;
    }

    /** The client for a change, which must not reach the target of a link that is not followed. */
    private Client target() throws IOException {
        if (!followsLinks && path.client().readLink(path.name()).isPresent()) {
            throw new FileSystemException(path.toString(), null, "the attributes of a symbolic link cannot be set");
        }
        return path.client();
    }

    /** Like Linux, this ignores the time of creation. Times before 1970 become 1970. */
    @Override
    public void setTimes(FileTime modified, FileTime accessed, FileTime created) throws IOException {
        if (modified != null || accessed != null) {
            target().setTimes(path.name(), millisOf(modified), millisOf(accessed));
        }
    }

    private static long millisOf(FileTime time) {
        return time == null ? -1 : Math.max(0, time.toMillis());
    }

    @Override
    public void setPermissions(Set<PosixFilePermission> permissions) throws IOException {
        set("permissions", permissions);
    }

    @Override
    public UserPrincipal getOwner() throws IOException {
        return readAttributes().owner();
    }

    @Override
    public void setOwner(UserPrincipal owner) throws IOException {
        target().setOwner(path.name(), owner.getName(), null);
    }

    @Override
    public void setGroup(GroupPrincipal group) throws IOException {
        target().setOwner(path.name(), null, group.getName());
    }

    static final class Attributes implements PosixFileAttributes {
        /** Null for a link, as are the permissions. */
        final Metadata.Entry entry;
        private final long linkBytes;
        /** Null unless the POSIX attributes were asked for. */
        private Metadata.Permissions permissions;

        private Attributes(Metadata.Entry entry, long linkBytes) {
            this.entry = entry;
            this.linkBytes = linkBytes;
        }

        @Override
        public boolean isSymbolicLink() {
            return entry == null;
        }

        @Override
        public boolean isDirectory() {
            return entry != null && entry.isDirectory;
        }

        @Override
        public boolean isRegularFile() {
            return entry != null && !entry.isDirectory;
        }

        @Override
        public boolean isOther() {
            return false;
        }

        @Override
        public long size() {
            return entry == null ? linkBytes : entry.length;
        }

        @Override
        public FileTime lastModifiedTime() {
            return FileTime.fromMillis(entry == null ? 0 : entry.modifiedMs);
        }

        @Override
        public FileTime lastAccessTime() {
            return entry == null || entry.accessedMs == 0 ? lastModifiedTime() : FileTime.fromMillis(entry.accessedMs);
        }

        @Override
        public FileTime creationTime() {
            return lastModifiedTime();
        }

        @Override
        public Object fileKey() {
            return null;
        }

        @Override
        public UserPrincipal owner() {
            return Name.orOwn(permissions == null ? "" : permissions.owner);
        }

        @Override
        public GroupPrincipal group() {
            return Name.orOwn(permissions == null ? "" : permissions.group);
        }

        @Override
        public Set<PosixFilePermission> permissions() {
            Set<PosixFilePermission> all = EnumSet.allOf(PosixFilePermission.class);
            int mode = permissions == null ? 0777 : permissions.mode;
            all.removeIf(one -> (mode & OWNER_READ >> one.ordinal()) == 0);
            return all;
        }

        /** Whether no mode was set or is inherited. The path then shows 644 or 755, as on a POSIX mount. */
        boolean hasNoMode() {
            return entry.mode < 0;
        }
    }

    /** A user or a group. */
    static final class Name implements GroupPrincipal {
        private final String name;

        Name(String name) {
            this.name = Objects.requireNonNull(name);
        }

        /** A path without an owner or a group shows the user of this process, as on a POSIX mount. */
        static Name orOwn(String name) {
            return new Name(name.isEmpty() ? System.getProperty("user.name") : name);
        }

        @Override
        public String getName() {
            return name;
        }

        @Override
        public boolean equals(Object other) {
            return other instanceof Name && ((Name) other).name.equals(name);
        }

        @Override
        public int hashCode() {
            return name.hashCode();
        }

        @Override
        public String toString() {
            return name;
        }
    }
}
