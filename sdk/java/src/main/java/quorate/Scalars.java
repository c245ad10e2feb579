package quorate;

import java.math.BigDecimal;
import java.time.Duration;
import java.util.Locale;
import java.util.Map;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/** Reads the single values of a configuration. Wrong text throws an IllegalArgumentException or an ArithmeticException. */
final class Scalars {
    /** BigDecimal needs quadratic time. The exact text of each double is shorter. */
    private static final int NUMBER_LENGTH_MAX = 2000;

    private static final Pattern SEPARATOR = Pattern.compile("(?<=[0-9])_(?=[0-9])");
    private static final Pattern DURATION_PART = Pattern.compile("\\G([0-9.]++)(ns|us|µs|ms|s|m|h)");
    private static final Map<String, Double> UNIT_NS =
            Map.of("ns", 1.0, "us", 1e3, "µs", 1e3, "ms", 1e6, "s", 1e9, "m", 60e9, "h", 3600e9);

    private Scalars() {}

    static BigDecimal number(String text) {
        require(text.length() <= NUMBER_LENGTH_MAX);
        return new BigDecimal(SEPARATOR.matcher(text).replaceAll(""));
    }

    static double decimal(String text) {
        double value = number(text).doubleValue();
        require(Double.isFinite(value));
        return value;
    }

    static boolean flag(String text) {
        return switch (text.toLowerCase(Locale.ROOT)) {
            case "true", "yes", "on", "1" -> true;
            case "false", "no", "off", "0" -> false;
            default -> throw new IllegalArgumentException();
        };
    }

    static Duration duration(String text) {
        String parts = text.replaceFirst("^[+-]", "");
        if (parts.equals("0")) {
            return Duration.ZERO;
        }
        if (parts.startsWith("PT")) {
            parts = parts.substring(2).toLowerCase(Locale.ROOT);
        }
        BigDecimal nanos = BigDecimal.ZERO;
        int end = 0;
        for (Matcher part = DURATION_PART.matcher(parts); part.find(); end = part.end()) {
            nanos = nanos.add(number(part.group(1)).multiply(BigDecimal.valueOf(UNIT_NS.get(part.group(2)))));
        }
        require(end > 0 && end == parts.length());
        Duration length = Duration.ofNanos(nanos.toBigInteger().longValueExact());
        return text.startsWith("-") ? length.negated() : length;
    }

    private static void require(boolean holds) {
        if (!holds) {
            throw new IllegalArgumentException();
        }
    }
}
