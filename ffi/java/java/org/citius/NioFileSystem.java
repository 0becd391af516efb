package org.citius;

import java.io.IOException;
import java.nio.file.ClosedFileSystemException;
import java.nio.file.FileStore;
import java.nio.file.FileSystem;
import java.nio.file.FileSystems;
import java.nio.file.Path;
import java.nio.file.PathMatcher;
import java.nio.file.WatchService;
import java.nio.file.attribute.FileAttributeView;
import java.nio.file.attribute.FileStoreAttributeView;
import java.nio.file.attribute.GroupPrincipal;
import java.nio.file.attribute.UserPrincipal;
import java.nio.file.attribute.UserPrincipalLookupService;
import java.nio.file.spi.FileSystemProvider;
import java.util.List;
import java.util.Set;
import java.util.function.UnaryOperator;

/** One cluster, for {@code java.nio.file}. It connects when it is first used. */
final class NioFileSystem extends FileSystem {
    /** Under-stores have no size. The POSIX mount shows the same. */
    private static final long SPACE_BYTES = 1L << 50;

    /** Empty if the settings or the environment name the cluster. */
    final String authority;
    /** The write type of files that are opened without one, or null. */
    final String writeType;

    private final CitiusFileSystemProvider provider;
    private final UnaryOperator<String> settings;
    private volatile Client client;
    private volatile boolean isClosed;

    NioFileSystem(CitiusFileSystemProvider provider, String authority, UnaryOperator<String> settings) {
        this.provider = provider;
        this.authority = authority;
        this.settings = settings;
        this.writeType = Cluster.setting(settings, "fs.citius.write.type");
    }

    Client client() throws IOException {
        Client connected = client;
        return connected != null ? connected : connect();
    }

    private synchronized Client connect() throws IOException {
        if (isClosed) {
            throw new ClosedFileSystemException();
        }
        if (client == null) {
            client = new Cluster(getPath("/").toUri(), settings).connect();
        }
        return client;
    }

    /** Disconnects. Open streams, channels and mappings stay usable. */
    @Override
    public synchronized void close() {
        isClosed = true;
        provider.forget(this);
        if (client != null) {
            client.close();
            client = null;
        }
    }

    @Override
    public boolean isOpen() {
        return !isClosed;
    }

    @Override
    public FileSystemProvider provider() {
        return provider;
    }

    @Override
    public boolean isReadOnly() {
        return false;
    }

    @Override
    public String getSeparator() {
        return "/";
    }

    @Override
    public Iterable<Path> getRootDirectories() {
        return List.of(getPath("/"));
    }

    @Override
    public List<FileStore> getFileStores() {
        return List.of(Store.ONLY);
    }

    @Override
    public Set<String> supportedFileAttributeViews() {
        return AttributeView.NAMES;
    }

    @Override
    public Path getPath(String first, String... more) {
        StringBuilder text = new StringBuilder(first);
        for (String next : more) {
            text.append(text.length() == 0 ? "" : "/").append(next);
        }
        return CitiusPath.parse(this, text.toString());
    }

    /** The matchers of Linux look only at the text of a path. */
    @Override
    public PathMatcher getPathMatcher(String syntaxAndPattern) {
        return FileSystems.getDefault().getPathMatcher(syntaxAndPattern);
    }

    @Override
    public UserPrincipalLookupService getUserPrincipalLookupService() {
        return new UserPrincipalLookupService() {
            @Override
            public UserPrincipal lookupPrincipalByName(String name) {
                return new AttributeView.Name(name);
            }

            @Override
            public GroupPrincipal lookupPrincipalByGroupName(String name) {
                return new AttributeView.Name(name);
            }
        };
    }

    @Override
    public WatchService newWatchService() {
        throw new UnsupportedOperationException("Citius has no watch service");
    }

    private static final class Store extends FileStore {
        static final Store ONLY = new Store();

        @Override
        public String name() {
            return Cluster.SCHEME;
        }

        @Override
        public String type() {
            return Cluster.SCHEME;
        }

        @Override
        public boolean isReadOnly() {
            return false;
        }

        @Override
        public long getTotalSpace() {
            return SPACE_BYTES;
        }

        @Override
        public long getUsableSpace() {
            return SPACE_BYTES;
        }

        @Override
        public long getUnallocatedSpace() {
            return SPACE_BYTES;
        }

        @Override
        public boolean supportsFileAttributeView(Class<? extends FileAttributeView> type) {
            return type.isAssignableFrom(AttributeView.class);
        }

        @Override
        public boolean supportsFileAttributeView(String name) {
            return AttributeView.NAMES.contains(name);
        }

        @Override
        public <V extends FileStoreAttributeView> V getFileStoreAttributeView(Class<V> type) {
            return null;
        }

        @Override
        public Object getAttribute(String name) {
            throw new UnsupportedOperationException("'" + name + "' not recognized");
        }
    }
}
