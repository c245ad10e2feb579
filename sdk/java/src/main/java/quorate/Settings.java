package quorate;

import java.net.URI;
import java.net.URISyntaxException;
import java.nio.file.Path;
import java.util.Arrays;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/**
 * The checked settings of a client. They have the names of the command line's variables, without {@code QUORATE_}.
 *
 * @param addresses {@code host:port} of each member
 * @param tls null for plain text
 * @param cacheDir the folder for copies, or null
 * @param identityFile the file with the keys for sealed values, or null
 * @param reader the name of configurations that have no name of their own
 * @param program the program of all readers, or empty
 */
record Settings(
        List<String> addresses,
        long timeoutMs,
        Tls tls,
        Login login,
        Path cacheDir,
        Path identityFile,
        String reader,
        String program,
        Lifetime lifetime) {
    /** How a client starts and ends. No variable sets this. */
    record Lifetime(boolean startOffline, long shutdownWaitMs, boolean closeAtExit) {}

    private static final int PORT_DEFAULT = 2379;
    private static final long TIMEOUT_DEFAULT_MS = 5000;
    private static final long TIMEOUT_MAX_MS = 10_000 * 86_400_000L;
    private static final Pattern DURATION_PART = Pattern.compile("\\G(\\d+\\.?\\d*|\\.\\d+)(ms|s|m|h|d)");
    private static final Map<String, Long> UNIT_MS =
            Map.of("ms", 1L, "s", 1000L, "m", 60_000L, "h", 3_600_000L, "d", 86_400_000L);

    static Settings of(Map<String, String> values, Lifetime lifetime) {
        if (values.containsKey("AT")) {
            throw Failure.invalid("only the command line reads QUORATE_AT; unset it, and set QUORATE_ENDPOINTS");
        }
        String list = values.getOrDefault("ENDPOINTS", "127.0.0.1");
        List<String> given = Arrays.stream(list.split("[,\\s]+"))
                .filter(each -> !each.isEmpty())
                .toList();
        if (given.isEmpty()) {
            throw Failure.invalid("the list of endpoints is empty; write it as host:port,host:port");
        }
        boolean secure = asksForTls(values.getOrDefault("TLS", "off"))
                || given.stream().anyMatch(each -> each.toLowerCase(Locale.ROOT).startsWith("https://"))
                || List.of("TLS_DIR", "CA", "CERT", "KEY", "SERVER_NAME").stream()
                        .anyMatch(values::containsKey);
        return new Settings(
                given.stream().map(Settings::address).distinct().toList(),
                values.containsKey("TIMEOUT") ? millis(values.get("TIMEOUT")) : TIMEOUT_DEFAULT_MS,
                secure ? Tls.of(values) : null,
                Login.of(values),
                path(values, "CACHE_DIR"),
                path(values, "IDENTITY_FILE"),
                values.containsKey("READER") ? values.get("READER") : Owner.READER,
                Arguments.cut(values.getOrDefault("PROGRAM", ""), Reader.NAME_BYTES_MAX),
                lifetime);
    }

    /** The file or folder of a setting, or null. No shell expands {@code ~} in a file of variables. */
    static Path path(Map<String, String> values, String name) {
        String path = values.get(name);
        if (path == null) {
            return null;
        }
        return path.startsWith("~/") ? Path.of(System.getProperty("user.home"), path.substring(2)) : Path.of(path);
    }

    /** A member reads the same variable, so its modes are accepted too. */
    private static boolean asksForTls(String mode) {
        return switch (mode.strip().toLowerCase(Locale.ROOT)) {
            case "required", "true", "on", "yes", "1" -> true;
            case "optional", "false", "off", "no", "0" -> false;
            default -> throw Failure.invalid("QUORATE_TLS is \"" + mode + "\"; write true or false");
        };
    }

    private static String address(String given) {
        if (given.contains("@")) {
            // The endpoint may contain a password, so the error does not repeat it.
            throw Failure.invalid("an endpoint has a user name; write it as host:port, and set QUORATE_USER");
        }
        String bare = given.replaceFirst("(?i)^https?://", "").replaceFirst("/+$", "");
        String wrong = "the endpoint \"" + given + "\" ";
        if (bare.contains("://")) {
            throw Failure.invalid(wrong + "has a scheme other than http and https; write it as host:port");
        }
        try {
            // URI refuses an underscore, which the names of containers have.
            String checked = bare.replace('_', 'x');
            URI uri = new URI("//" + checked).parseServerAuthority();
            if (uri.getHost() == null || !checked.equals(uri.getRawAuthority())) {
                throw Failure.invalid(wrong + "has more than a host and a port; write it as host:port");
            }
            if (uri.getPort() == 0 || uri.getPort() > 65_535) {
                throw Failure.invalid(wrong + "has a port outside 1 to 65535");
            }
            return bare.substring(0, uri.getHost().length()) + ":" + (uri.getPort() < 0 ? PORT_DEFAULT : uri.getPort());
        } catch (URISyntaxException malformed) {
            throw Failure.invalid(wrong + "is malformed (" + malformed.getReason()
                    + "); write it as host:port or [IPv6 address]:port");
        }
    }

    /** Accepts the same texts as the command line. */
    private static long millis(String text) {
        double total = 0;
        int end = 0;
        for (Matcher part = DURATION_PART.matcher(text); part.find(); end = part.end()) {
            total += Double.parseDouble(part.group(1)) * UNIT_MS.get(part.group(2));
        }
        String wrong = "QUORATE_TIMEOUT is \"" + text + "\"";
        if (end < text.length()) {
            throw Failure.invalid(wrong + "; write a number and a unit (ms, s, m, h, d), as in 1.5s or 1h30m");
        }
        if (total / 1000 >= 0x1p64) {
            throw Failure.invalid(wrong + ", which is too long");
        }
        return Math.max(1, Math.min((long) Math.ceil(total), TIMEOUT_MAX_MS));
    }
}
