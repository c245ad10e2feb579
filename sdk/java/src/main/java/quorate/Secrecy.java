package quorate;

import java.util.Collections;
import java.util.IdentityHashMap;
import java.util.Set;

/** Keeps the plain text of sealed values out of what the library logs or stores of the program's errors. */
final class Secrecy {
    /** It belongs to the process, because {@link SealedText#open} has no client. Only tests clear it. */
    static volatile boolean hasOpened;

    private Secrecy() {}

    /** The form in which an error may be logged or stored. Null stays null. */
    static Throwable concealed(Throwable error) {
        return hasOpened && error != null
                ? new Concealed(error, Collections.newSetFromMap(new IdentityHashMap<>()))
                : error;
    }

    /** Has only the types and stack frames of an error, its causes and its suppressed errors. */
    private static final class Concealed extends RuntimeException {
        private static final long serialVersionUID = 1;

        /** Causes may form a cycle, so each error is copied only once. */
        Concealed(Throwable error, Set<Throwable> seen) {
            super(error.getClass().getName() + " (its message is left out, because it may quote a sealed value)");
            seen.add(error);
            setStackTrace(error.getStackTrace());
            if (error.getCause() != null && !seen.contains(error.getCause())) {
                initCause(new Concealed(error.getCause(), seen));
            }
            for (Throwable suppressed : error.getSuppressed()) {
                if (!seen.contains(suppressed)) {
                    addSuppressed(new Concealed(suppressed, seen));
                }
            }
        }

        @Override
        @SuppressWarnings("OverrideThrowableToString") // The text must begin with the original type.
        public String toString() {
            return getMessage();
        }
    }
}
