package quorate;

import java.lang.System.Logger.Level;

/** The log of the library. The JDK prints warnings to stderr, unless the application has a logging framework. */
@SuppressWarnings("AnnotateFormatMethod") // The annotation would be a dependency.
final class Log {
    private static final System.Logger LOGGER = System.getLogger("quorate");

    private Log() {}

    static void debug(String format, Object... arguments) {
        LOGGER.log(Level.DEBUG, () -> format.formatted(arguments));
    }

    static void warn(String format, Object... arguments) {
        LOGGER.log(Level.WARNING, () -> format.formatted(arguments));
    }

    static void warnOf(Throwable error, String text) {
        LOGGER.log(Level.WARNING, text, error);
    }

    static void error(String text, Throwable error) {
        LOGGER.log(Level.ERROR, text, error);
    }
}
