package quorate;

import java.lang.System.Logger.Level;
import java.util.Arrays;

/**
 * The log of the library. The JDK prints warnings to stderr, unless the application has a logging framework.
 *
 * <p>Each error passes {@link Secrecy}, also as an argument of a format. So pass an error of the program, not its text.
 */
@SuppressWarnings("AnnotateFormatMethod") // The annotation would be a dependency.
final class Log {
    private static final System.Logger LOGGER = System.getLogger("quorate");

    private Log() {}

    static void debug(String format, Object... arguments) {
        LOGGER.log(Level.DEBUG, () -> line(format, arguments));
    }

    static void warn(String format, Object... arguments) {
        LOGGER.log(Level.WARNING, () -> line(format, arguments));
    }

    static void warnOf(Throwable error, String text) {
        LOGGER.log(Level.WARNING, text, Secrecy.concealed(error));
    }

    static void error(String text, Throwable error) {
        LOGGER.log(Level.ERROR, text, Secrecy.concealed(error));
    }

    private static String line(String format, Object[] arguments) {
        return format.formatted(Arrays.stream(arguments)
                .map(each -> each instanceof Throwable error ? Secrecy.concealed(error) : each)
                .toArray());
    }
}
