package org.citius;

import java.io.IOException;

/** No master, worker or under-store has answered a call in time. A refusal is never of this class. */
public final class UnavailableException extends IOException {
    private static final long serialVersionUID = 1;

    /** The message says what did not answer. */
    public UnavailableException(String message) {
        super(message);
    }
}
