package quorate;

import java.math.BigDecimal;
import java.util.Collections;
import java.util.LinkedHashMap;
import java.util.Locale;
import java.util.Map;
import java.util.Optional;
import java.util.function.Function;

/**
 * The keys of a {@link Config}, for its parser. Names are relative to the path, as in {@code db/url}. The empty name is
 * the path's own key. A missing or malformed field throws an {@link IllegalArgumentException} that names its key.
 */
public final class Fields {
    /** Its message has no value, so it is safe for a log. */
    static final class WrongField extends IllegalArgumentException {
        private static final long serialVersionUID = 1;

        WrongField(String message) {
            super(message);
        }
    }

    private final String path;
    private final String prefix;
    private final Tree tree;

    Fields(String path, Tree tree) {
        this.path = path;
        this.tree = tree;
        prefix = path.endsWith("/") ? path : path + "/";
    }

    /** Returns the keys with their bytes and revisions. */
    public Tree tree() {
        return tree;
    }

    /** Returns the texts of all fields by their names, in order, without Consul's folders. */
    public Map<String, String> asMap() {
        Map<String, String> all = new LinkedHashMap<>();
        tree.all().stream()
                .filter(kv -> !(kv.key().endsWith("/") && kv.wire.getValue().isEmpty()))
                .forEach(kv -> all.put(
                        kv.key().startsWith(prefix) ? kv.key().substring(prefix.length()) : "", withoutMark(kv)));
        return Collections.unmodifiableMap(all);
    }

    /** Reads a required field as text. */
    public String text(String name) {
        return read(name, "text", text -> text);
    }

    /** Like {@link #text(String)}, with a value for a missing key. If that is null, an empty key is null too. */
    public String text(String name, String fallback) {
        return has(name) || (fallback != null && find(name).isPresent()) ? text(name) : fallback;
    }

    /** Reads a required field as an integer of 32 bits. */
    public int integer(String name) {
        return read(name, "an integer of 32 bits", text -> Integer.parseInt(text.strip()));
    }

    /** Like {@link #integer(String)}, with a value for a missing or empty key. */
    public int integer(String name, int fallback) {
        return has(name) ? integer(name) : fallback;
    }

    /** Reads a required field as an integer of 64 bits. */
    public long number(String name) {
        return read(name, "an integer of 64 bits", text -> Long.parseLong(text.strip()));
    }

    /** Like {@link #number(String)}, with a value for a missing or empty key. */
    public long number(String name, long fallback) {
        return has(name) ? number(name) : fallback;
    }

    /** Reads a required field as a decimal number. */
    public double decimal(String name) {
        return read(name, "a decimal number", text -> new BigDecimal(text.strip()).doubleValue());
    }

    /** Like {@link #decimal(String)}, with a value for a missing or empty key. */
    public double decimal(String name, double fallback) {
        return has(name) ? decimal(name) : fallback;
    }

    /** Reads a required field as true or false, yes or no, on or off, 1 or 0. */
    public boolean flag(String name) {
        return read(name, "true or false", Fields::parseFlag);
    }

    /** Like {@link #flag(String)}, with a value for a missing or empty key. */
    public boolean flag(String name, boolean fallback) {
        return has(name) ? flag(name) : fallback;
    }

    private boolean has(String name) {
        return find(name).filter(kv -> !kv.wire.getValue().isEmpty()).isPresent();
    }

    /** A directory above a field may have a JSON object, which the parser reads itself, but no other text. */
    private Optional<KeyValue> find(String name) {
        if (!name.isEmpty()) {
            String parent = name.substring(0, Math.max(0, name.lastIndexOf('/')));
            String text = find(parent).map(Fields::withoutMark).orElse("").strip();
            if (!text.isEmpty() && !text.startsWith("{")) {
                throw new WrongField(keyOf(parent) + " is a single value, but must have fields");
            }
        }
        return tree.get(keyOf(name));
    }

    private String keyOf(String name) {
        return name.isEmpty() ? path : prefix + name;
    }

    private <V> V read(String name, String expected, Function<String, V> parse) {
        KeyValue kv = find(name).orElseThrow(() -> new WrongField(keyOf(name) + " is missing"));
        if (!kv.wire.getValue().isValidUtf8()) {
            throw new WrongField(kv.key() + " is not UTF-8");
        }
        try {
            return parse.apply(withoutMark(kv));
        } catch (IllegalArgumentException quotesTheValue) {
            throw new WrongField(kv.key() + " is not " + expected);
        }
    }

    private static String withoutMark(KeyValue kv) {
        String text = kv.text();
        return text.startsWith("\uFEFF") ? text.substring(1) : text;
    }

    private static boolean parseFlag(String text) {
        return switch (text.strip().toLowerCase(Locale.ROOT)) {
            case "true", "yes", "on", "1" -> true;
            case "false", "no", "off", "0" -> false;
            default -> throw new IllegalArgumentException();
        };
    }
}
