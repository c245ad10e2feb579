package quorate;

import java.time.Duration;
import java.util.Collections;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.function.Function;

/**
 * The keys of a {@link Config}, for its parser. Names are relative to the path, as in {@code db/url}. The empty name is
 * the path's own key. A missing or malformed field throws an {@link IllegalArgumentException} that names its key.
 *
 * <p>A field is a key, or else a member of a JSON object above it. Its name matches without regard to case, {@code -} and
 * {@code _}, and the exact spelling wins. A sealed field is opened when the parser reads it.
 */
public final class Fields {
    private final Tree tree;
    private final boolean isCandidate;
    private final Field root;

    Fields(String path, Tree tree, boolean isCandidate, Seals seals) {
        this(tree, isCandidate, new Field(path, tree.all(), seals));
    }

    private Fields(Tree tree, boolean isCandidate, Field root) {
        this.tree = tree;
        this.isCandidate = isCandidate;
        this.root = root;
    }

    /** Returns true for the candidate of a rollout. A parser should refuse one whose effect would need a restart. */
    public boolean isCandidate() {
        return isCandidate;
    }

    /** Returns all keys of the configuration, with their stored bytes and revisions. */
    public Tree tree() {
        return tree;
    }

    /** Returns the texts of all keys by their names, in order, without Consul's folders. This opens each sealed key. */
    public Map<String, String> asMap() {
        Map<String, String> all = new LinkedHashMap<>();
        for (KeyValue kv : root.keys) {
            String name = kv.key().startsWith(root.prefix) ? kv.key().substring(root.prefix.length()) : "";
            all.put(name, root.plain(kv.key(), Field.textOf(kv)));
        }
        return Collections.unmodifiableMap(all);
    }

    /** Reads a required field as text. */
    public String text(String name) {
        return find(name).text();
    }

    /** Like {@link #text(String)}, with a value for a missing key. If that is null, an empty key is null too. */
    public String text(String name, String fallback) {
        Field field = find(name);
        return !field.hasText() || (fallback == null && field.isEmptyKey()) ? fallback : field.text();
    }

    /** Reads a required field as it is stored, sealed or not. This needs no identity. */
    public SealedText sealedText(String name) {
        return new SealedText(find(name).storedText());
    }

    /** Reads a required field as an integer of 32 bits. */
    public int integer(String name) {
        return read(name, "an integer of 32 bits", text -> Scalars.number(text).intValueExact());
    }

    /** Like {@link #integer(String)}, with a value for a missing or empty key. */
    public int integer(String name, int fallback) {
        return find(name).hasPlainValue() ? integer(name) : fallback;
    }

    /** Reads a required field as an integer of 64 bits. */
    public long number(String name) {
        return read(name, "an integer of 64 bits", text -> Scalars.number(text).longValueExact());
    }

    /** Like {@link #number(String)}, with a value for a missing or empty key. */
    public long number(String name, long fallback) {
        return find(name).hasPlainValue() ? number(name) : fallback;
    }

    /** Reads a required field as a decimal number. */
    public double decimal(String name) {
        return read(name, "a decimal number", Scalars::decimal);
    }

    /** Like {@link #decimal(String)}, with a value for a missing or empty key. */
    public double decimal(String name, double fallback) {
        return find(name).hasPlainValue() ? decimal(name) : fallback;
    }

    /** Reads a required field as true or false, yes or no, on or off, 1 or 0. */
    public boolean flag(String name) {
        return read(name, "true or false", Scalars::flag);
    }

    /** Like {@link #flag(String)}, with a value for a missing or empty key. */
    public boolean flag(String name, boolean fallback) {
        return find(name).hasPlainValue() ? flag(name) : fallback;
    }

    /** Reads a required field as a time with units, such as {@code 250ms}, {@code 1h30m} or {@code PT1M}. */
    public Duration duration(String name) {
        return read(name, "a duration with a unit, such as 30s", Scalars::duration);
    }

    /** Like {@link #duration(String)}, with a value for a missing or empty key. */
    public Duration duration(String name, Duration fallback) {
        return find(name).hasPlainValue() ? duration(name) : fallback;
    }

    /** Returns false if the field is missing, blank or {@code null}. Keys below it do not count; {@link #map} has those. */
    public boolean has(String name) {
        return find(name).hasValue();
    }

    /** Returns the items of a JSON array, or else the keys below the field. The empty name reads an item itself. */
    public List<Fields> list(String name) {
        return find(name).items().stream()
                .map(item -> new Fields(tree, isCandidate, item))
                .toList();
    }

    /** Returns the members of a JSON object and the keys below the field, in order. The empty name reads an entry itself. */
    public Map<String, Fields> map(String name) {
        Map<String, Fields> all = new LinkedHashMap<>();
        find(name).entries().forEach((key, entry) -> all.put(key, new Fields(tree, isCandidate, entry)));
        return Collections.unmodifiableMap(all);
    }

    private Field find(String name) {
        Field field = root;
        if (!name.isEmpty()) {
            for (String part : name.split("/", -1)) {
                field = field.field(part);
            }
        }
        return field;
    }

    private <V> V read(String name, String expected, Function<String, V> parse) {
        Field field = find(name);
        String text = field.text().strip();
        try {
            return parse.apply(text);
        } catch (IllegalArgumentException | ArithmeticException quotesTheValue) {
            throw new InvalidConfigException(field.label + " is not " + expected);
        }
    }
}
