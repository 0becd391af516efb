package org.citius;

import java.io.EOFException;
import java.io.IOException;
import java.nio.file.AccessDeniedException;
import java.nio.file.AtomicMoveNotSupportedException;
import java.nio.file.DirectoryNotEmptyException;
import java.nio.file.FileAlreadyExistsException;
import java.nio.file.FileSystemException;
import java.nio.file.NoSuchFileException;
import java.nio.file.NotDirectoryException;
import java.util.regex.Pattern;

/** Chooses the exception for a failed call. Frameworks such as Hadoop expect classes of their own. */
@FunctionalInterface
public interface Failures {
    /** The exceptions of {@code java.nio.file}. */
    Failures JDK = (reason, path, message) -> {
        String text = path == null ? message : message.replaceFirst("^" + Pattern.quote(path) + ": ", "");
        switch (reason) {
            case NOT_FOUND:
                return new NoSuchFileException(path, null, text);
            case ALREADY_EXISTS:
                return new FileAlreadyExistsException(path, null, text);
            case NOT_A_DIRECTORY:
                return new NotDirectoryException(path);
            case NOT_EMPTY:
                return new DirectoryNotEmptyException(path);
            case ACCESS_DENIED:
                return new AccessDeniedException(path, null, text);
            case END_OF_FILE:
                return new EOFException(message);
            case CROSS_MOUNT:
                return new AtomicMoveNotSupportedException(path, null, text);
            default:
                return new FileSystemException(path, null, text);
        }
    };

    /** Why a call has failed. */
    enum Reason {
        // The same order as in ffi/c/src/java/error.rs.
        OTHER, NOT_FOUND, ALREADY_EXISTS, NOT_A_DIRECTORY, IS_A_DIRECTORY, NOT_EMPTY, ACCESS_DENIED, END_OF_FILE, FILE_BUSY,
        CROSS_MOUNT, NO_SPACE, UNSUPPORTED, UNAVAILABLE
    }

    /** Returns the exception to throw. The path is null if the call has none. */
    IOException of(Reason reason, String path, String message);
}
