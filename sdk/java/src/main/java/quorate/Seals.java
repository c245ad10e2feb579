package quorate;

import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.GeneralSecurityException;
import java.util.Arrays;
import java.util.Base64;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import quorate.internal.google.protobuf.ByteString;

/**
 * Opens the sealed values of one configuration. The format is that of server/base/src/sealed.rs.
 *
 * <p>No error has a cause, or quotes a value or an identity. The header of a message is bounded before age reads it.
 */
final class Seals {
    /** The prefix, and {@code age-encryption.org/v1} in base64. */
    static final String MARK = "sealed:YWdlLWVuY3J5cHRpb24ub3JnL3Yx";

    private static final Pattern ALONE = Pattern.compile("\uFEFF*+(" + MARK + "[A-Za-z0-9+/]*+={0,2})\\s*+");
    private static final String SECRET_KEY = "AGE-SECRET-KEY-";
    private static final String DAMAGED = "has a sealed text that is damaged or incomplete; seal the value again";

    // Each recipient takes two lines of the header, and costs a key exchange.
    private static final int HEADER_LINES_MAX = 128;
    private static final int HEADER_BYTES_MAX = 64 << 10;

    /** The nonce, and the tag of an empty value. */
    private static final int PAYLOAD_BYTES_MIN = 32;

    /** Null if the program has no identity. */
    private final Path identityFile;

    /** The plain texts by their sealed texts, so that a change of another key costs no key exchange. */
    private final Map<String, String> opened = new ConcurrentHashMap<>();

    private volatile boolean hasOpened;

    Seals(Path identityFile) {
        this.identityFile = identityFile;
    }

    /** The sealed text, if the value has nothing else but a byte order mark and trailing white space. Otherwise null. */
    static String alone(String value) {
        Matcher whole = ALONE.matcher(value);
        return whole.matches() ? whole.group(1) : null;
    }

    /** A program must never take a sealed text for its value. */
    static String requirePlain(String key, String text) {
        if (text.contains(MARK)) {
            throw fault(key, "contains a sealed text, but is not just one; seal the whole value, and only once");
        }
        return text;
    }

    /** Whether a change of the identity file may cure the error. A parser may have wrapped the library's exception. */
    static boolean awaitsIdentity(Throwable error) {
        return Failure.anyIn(error, each -> each instanceof InvalidConfigException fault && fault.awaitsIdentity);
    }

    /** Opens a value that is one sealed text. Any other value stays unchanged. */
    String open(String key, String value) {
        String sealed = alone(value);
        return sealed == null ? value : opened.computeIfAbsent(sealed, first -> decrypt(key, sealed));
    }

    /** Forgets the plain text of each value that is in none of these trees. */
    void keepOnly(Tree... trees) {
        opened.keySet()
                .removeIf(text -> Arrays.stream(trees)
                        .flatMap(tree -> tree.all().stream())
                        .noneMatch(kv -> kv.text().contains(text)));
    }

    /** Whether the parser of this configuration has got a plain text. */
    boolean hasOpened() {
        return hasOpened;
    }

    private String decrypt(String key, String sealed) {
        byte[] message = messageOf(key, sealed);
        List<String> identities = identities(key);
        List<String> usable = identities.stream()
                .filter(line -> line.startsWith(SECRET_KEY + "1"))
                .toList();
        byte[] plain;
        try {
            plain = Age.open(message, usable);
        } catch (NoClassDefFoundError absent) {
            throw fault(
                    key,
                    "is sealed; add the dependencies com.exceptionfactory.jagged:jagged-x25519 and jagged-framework");
        } catch (IllegalArgumentException wrongIdentity) {
            throw unreadable(key, "has a damaged key");
        } catch (IOException | GeneralSecurityException damaged) {
            throw fault(key, DAMAGED);
        }
        if (plain == null) {
            throw identityFault(
                    key,
                    usable.size() < identities.size()
                            ? "is sealed for other recipients, or for a post-quantum key, which Java's age library"
                                    + " cannot use; seal it again for an X25519 key"
                            : "is sealed for other recipients; name one of their identities, or seal it again");
        }
        hasOpened = true;
        Secrecy.hasOpened = true;
        ByteString bytes = ByteString.copyFrom(plain);
        if (!bytes.isValidUtf8()) {
            throw fault(key, "is not UTF-8");
        }
        return bytes.toStringUtf8().replaceFirst("^\uFEFF", "");
    }

    private static byte[] messageOf(String key, String sealed) {
        byte[] message;
        try {
            message = Base64.getDecoder().decode(sealed.substring(sealed.indexOf(':') + 1));
        } catch (IllegalArgumentException malformed) {
            throw fault(key, DAMAGED);
        }
        String head = new String(message, 0, Math.min(message.length, HEADER_BYTES_MAX), StandardCharsets.ISO_8859_1);
        String[] lines = head.split("\n", HEADER_LINES_MAX + 1);
        int headerBytes = 0;
        // The last part has no line end, or lies beyond the limit.
        for (String line : Arrays.asList(lines).subList(0, lines.length - 1)) {
            headerBytes += line.length() + 1;
            if (line.startsWith("-> scrypt ")) {
                throw fault(key, "is sealed with a passphrase; seal it again for a public key");
            }
            if (line.startsWith("--- ") && message.length >= headerBytes + PAYLOAD_BYTES_MIN) {
                return message;
            }
        }
        throw fault(key, "has a sealed text that is damaged, or has too many recipients; seal the value again");
    }

    /** Reads the file each time, so that a replaced file needs no restart. */
    private List<String> identities(String key) {
        if (identityFile == null) {
            throw fault(
                    key, "is sealed, but there is no identity; set QUORATE_IDENTITY_FILE, or read it as SealedText");
        }
        if (identityFile.toString().toUpperCase(Locale.ROOT).contains(SECRET_KEY)) {
            throw fault(key, "is sealed, but QUORATE_IDENTITY_FILE holds a key; set it to the path of a file");
        }
        List<String> lines;
        try {
            lines = new String(Files.readAllBytes(identityFile), StandardCharsets.UTF_8)
                    .replace("\uFEFF", "")
                    .lines()
                    .map(String::strip)
                    .filter(line -> !line.isEmpty() && !line.startsWith("#"))
                    .toList();
        } catch (IOException error) {
            throw unreadable(key, "cannot be read (" + error.getClass().getSimpleName() + ")");
        }
        if (lines.isEmpty() || !lines.stream().allMatch(line -> line.startsWith(SECRET_KEY))) {
            throw unreadable(key, "must have secret keys of age, and otherwise only comments");
        }
        return lines;
    }

    private InvalidConfigException unreadable(String key, String why) {
        return identityFault(key, "is sealed, but the identity file " + identityFile + " " + why);
    }

    private static InvalidConfigException identityFault(String key, String why) {
        return new InvalidConfigException(key + " " + why, true);
    }

    private static InvalidConfigException fault(String key, String why) {
        return new InvalidConfigException(key + " " + why);
    }
}
