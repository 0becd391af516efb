package org.citius.hadoop;

import java.io.EOFException;
import java.io.FileNotFoundException;
import java.io.IOException;
import java.net.URI;
import java.nio.file.AccessDeniedException;
import java.nio.file.FileAlreadyExistsException;
import java.nio.file.NotDirectoryException;
import java.util.function.UnaryOperator;
import org.apache.hadoop.fs.ParentNotDirectoryException;
import org.apache.hadoop.security.AccessControlException;
import org.citius.Cluster;
import org.citius.Failures;
import org.citius.UnavailableException;

/** The exceptions that Hadoop's programs expect. A Flink plugin has no Hadoop, and gets those of Java in their place. */
final class HadoopFailures implements Failures {
    private static final HadoopFailures ONLY = new HadoopFailures();
    private static final boolean HAS_HADOOP = hasHadoop();

    private HadoopFailures() {}

    /** A cluster whose clients throw these exceptions. */
    static Cluster cluster(URI uri, UnaryOperator<String> settings) throws IOException {
        Cluster cluster = new Cluster(uri, settings);
        cluster.serveFramework(ONLY);
        return cluster;
    }

    /** As {@link #cluster}, for the cluster that serves a store's own URIs. */
    static Cluster clusterOfStores(UnaryOperator<String> settings) throws IOException {
        Cluster cluster = cluster(URI.create(Cluster.SCHEME + ":///"), settings);
        cluster.allowAbsence(settings);
        return cluster;
    }

    @Override
    public IOException of(Reason reason, String path, String message) {
        switch (reason) {
            case NOT_FOUND:
            // Programs expect this exception also if they open a directory.
            case IS_A_DIRECTORY:
                return new FileNotFoundException(message);
            case ALREADY_EXISTS:
                return alreadyExists(message);
            case NOT_A_DIRECTORY:
                return HAS_HADOOP ? Hadoop.parentNotDirectory(message) : new NotDirectoryException(message);
            case ACCESS_DENIED:
                return HAS_HADOOP ? Hadoop.accessControl(message) : new AccessDeniedException(message);
            case END_OF_FILE:
                return new EOFException(message);
            case UNAVAILABLE:
                return new UnavailableException(message);
            default:
                return new IOException(message);
        }
    }

    static IOException alreadyExists(String message) {
        return HAS_HADOOP ? Hadoop.alreadyExists(message) : new FileAlreadyExistsException(message);
    }

    static boolean isAlreadyExists(IOException error) {
        return HAS_HADOOP ? Hadoop.isAlreadyExists(error) : error instanceof FileAlreadyExistsException;
    }

    static boolean isMissingOrForbidden(IOException error) {
        return error instanceof FileNotFoundException || (HAS_HADOOP ? Hadoop.isBelowFileOrForbidden(error)
                : error instanceof NotDirectoryException || error instanceof AccessDeniedException);
    }

    private static boolean hasHadoop() {
        try {
            Class.forName("org.apache.hadoop.fs.FileAlreadyExistsException");
            return true;
        } catch (ClassNotFoundException error) {
            return false;
        }
    }

    /** A class of its own, because Java loads the exceptions that a class names when it verifies that class. */
    private static final class Hadoop {
        static IOException alreadyExists(String message) {
            return new org.apache.hadoop.fs.FileAlreadyExistsException(message);
        }

        static boolean isAlreadyExists(IOException error) {
            return error instanceof org.apache.hadoop.fs.FileAlreadyExistsException;
        }

        static boolean isBelowFileOrForbidden(IOException error) {
            return error instanceof ParentNotDirectoryException || error instanceof AccessControlException;
        }

        static IOException parentNotDirectory(String message) {
            return new ParentNotDirectoryException(message);
        }

        static IOException accessControl(String message) {
            return new AccessControlException(message);
        }
    }
}
