package org.citius.hadoop;

import java.io.EOFException;
import java.io.FileNotFoundException;
import java.io.IOException;
import java.nio.file.AccessDeniedException;
import java.nio.file.FileAlreadyExistsException;
import java.nio.file.NotDirectoryException;
import org.apache.hadoop.fs.ParentNotDirectoryException;
import org.apache.hadoop.security.AccessControlException;

/** The exceptions for errors of the native library: those of Hadoop, or those of Java in a Flink plugin, which has no Hadoop. */
final class Failures {
    // The same numbers as in src/error.rs.
    private static final int FILE_NOT_FOUND = 1;
    private static final int FILE_ALREADY_EXISTS = 2;
    private static final int PARENT_NOT_DIRECTORY = 3;
    private static final int ACCESS_CONTROL = 4;
    private static final int END_OF_FILE = 5;
    private static final int FILE_BUSY = 6;

    private static final boolean HAS_HADOOP = hasHadoop();

    private Failures() {}

    static IOException of(int number, String message) {
        switch (number) {
            case FILE_NOT_FOUND:
                return new FileNotFoundException(message);
            case FILE_ALREADY_EXISTS:
                return alreadyExists(message);
            case PARENT_NOT_DIRECTORY:
                return HAS_HADOOP ? Hadoop.parentNotDirectory(message) : new NotDirectoryException(message);
            case ACCESS_CONTROL:
                return HAS_HADOOP ? Hadoop.accessControl(message) : new AccessDeniedException(message);
            case END_OF_FILE:
                return new EOFException(message);
            case FILE_BUSY:
                return new FileBusyException(message);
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

    /** Another writer has the path. */
    static final class FileBusyException extends IOException {
        private static final long serialVersionUID = 1;

        FileBusyException(String message) {
            super(message);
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
