package org.citius.hadoop;

import java.io.IOException;
import java.net.URI;
import java.net.URISyntaxException;
import java.util.List;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.DelegateToFileSystem;
import org.apache.hadoop.fs.LocatedFileStatus;
import org.apache.hadoop.fs.Options.Rename;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.RemoteIterator;
import org.apache.hadoop.fs.permission.AclEntry;
import org.apache.hadoop.fs.permission.AclStatus;
import org.apache.hadoop.fs.permission.FsAction;
import org.citius.Client;
import org.citius.Cluster;

/** Citius for programs that use {@link org.apache.hadoop.fs.FileContext}. */
public class CitiusFs extends DelegateToFileSystem {
    /** Called by Hadoop. */
    public CitiusFs(URI uri, Configuration conf) throws IOException, URISyntaxException {
        super(uri, new Delegate(uri.getScheme()), conf, uri.getScheme(), false);
    }

    @Override
    public int getUriDefaultPort() {
        // Hadoop compares this with the port of the URI, which has none if it has no host.
        return getUri().getHost() == null ? -1 : super.getUriDefaultPort();
    }

    /** Renames in one step. The inherited method first looks at what is at the new path, and deletes it. */
    @Override
    public void renameInternal(Path from, Path to, boolean overwrite) throws IOException {
        ((CitiusFileSystem) fsImpl).rename(from, to, overwrite ? Rename.OVERWRITE : Rename.NONE);
    }

    /** The inherited method drops the etags. */
    @Override
    public RemoteIterator<LocatedFileStatus> listLocatedStatus(Path path) throws IOException {
        checkPath(path);
        return fsImpl.listLocatedStatus(path);
    }

    @Override
    public AclStatus getAclStatus(Path path) throws IOException {
        return fsImpl.getAclStatus(path);
    }

    @Override
    public void setAcl(Path path, List<AclEntry> entries) throws IOException {
        fsImpl.setAcl(path, entries);
    }

    @Override
    public void modifyAclEntries(Path path, List<AclEntry> entries) throws IOException {
        fsImpl.modifyAclEntries(path, entries);
    }

    @Override
    public void removeAclEntries(Path path, List<AclEntry> entries) throws IOException {
        fsImpl.removeAclEntries(path, entries);
    }

    @Override
    public void removeDefaultAcl(Path path) throws IOException {
        fsImpl.removeDefaultAcl(path);
    }

    @Override
    public void removeAcl(Path path) throws IOException {
        fsImpl.removeAcl(path);
    }

    @Override
    public void access(Path path, FsAction rights) throws IOException {
        fsImpl.access(path, rights);
    }

    /** Hadoop neither caches nor closes a FileContext, and Delta Lake makes a new one for each commit. */
    private static final class Delegate extends CitiusFileSystem {
        /** Hadoop asks for the default port of the scheme before it initializes the file system. */
        Delegate(String scheme) {
            super(scheme);
        }

        @Override
        Client connect(Cluster cluster) throws IOException {
            return cluster.sharedClient();
        }

        @Override
        public void close() {}
    }
}
