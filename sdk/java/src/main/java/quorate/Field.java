package quorate;

import java.io.IOException;
import java.io.StringReader;
import java.math.BigInteger;
import java.util.ArrayList;
import java.util.Collection;
import java.util.Comparator;
import java.util.HashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Objects;
import java.util.TreeMap;
import java.util.function.Function;
import java.util.stream.IntStream;
import java.util.stream.Stream;
import quorate.internal.google.gson.JsonArray;
import quorate.internal.google.gson.JsonElement;
import quorate.internal.google.gson.JsonParseException;
import quorate.internal.google.gson.JsonParser;
import quorate.internal.google.gson.JsonPrimitive;
import quorate.internal.google.gson.Strictness;
import quorate.internal.google.gson.stream.JsonReader;
import quorate.internal.google.gson.stream.JsonToken;

/**
 * One path of a configuration, with its sources: members of the JSON documents above, its own key, and the keys below.
 * The later source wins. The rules are in sdk/conformance/tables.
 *
 * <p>A key is parsed only when the caller asks for its parts, and only once for all its fields. A sealed text is opened
 * only when the caller asks for its value or its parts. No error quotes a value, or a name from an opened document.
 */
final class Field {
    /** Values by their stored names. */
    private static final class Index<V> {
        final Map<String, V> exact;
        private final Map<String, String> spellings = new HashMap<>();

        Index(Map<String, V> values) {
            exact = new TreeMap<>(values);
            exact.keySet().forEach(name -> spellings.putIfAbsent(plain(name), name));
        }

        String spellingOf(String name) {
            return exact.containsKey(name) ? name : spellings.getOrDefault(plain(name), name);
        }

        private static String plain(String name) {
            return name.replace("-", "").replace("_", "").toLowerCase(Locale.ROOT);
        }
    }

    private final String key;
    final String prefix;

    /** The name in errors: the key, or the {@link #mask} if that would show a name from an opened document. */
    final String label;

    /** The nearest sealed key above, and a star. Null if there is none. */
    private final String mask;

    /** The own key and all keys below it, without Consul's folders. */
    final List<KeyValue> keys;

    /** Null without an own key. */
    private final KeyValue own;

    /** The members from the outermost document on, and then the text of the own key. */
    private final List<JsonElement> sources;

    private final Seals seals;
    private final Index<List<KeyValue>> below;
    private final Map<String, Field> fields = new HashMap<>();
    private List<Index<JsonElement>> documents;
    private volatile boolean readAsText;

    Field(String path, Collection<KeyValue> subtree, Seals seals) {
        this(path, path.endsWith("/") ? path : path + "/", path, null, subtree, List.of(), seals);
    }

    private Field(
            String key,
            String prefix,
            String label,
            String mask,
            Collection<KeyValue> subtree,
            List<JsonElement> members,
            Seals seals) {
        this.seals = seals;
        this.key = key;
        this.prefix = prefix;
        this.label = label;
        this.mask = mask;
        keys = subtree.stream()
                .filter(kv -> !(kv.key().endsWith("/") && kv.wire.getValue().isEmpty()))
                .toList();
        own = keys.stream().filter(kv -> kv.key().equals(key)).findAny().orElse(null);
        sources = new ArrayList<>(members);
        if (own != null) {
            sources.add(new JsonPrimitive(textOf(own)));
        }
        Map<String, List<KeyValue>> groups = new HashMap<>();
        for (KeyValue kv : keys) {
            if (kv.key().startsWith(prefix) && !kv.key().equals(key)) {
                String name = kv.key().substring(prefix.length()).split("/", 2)[0];
                groups.computeIfAbsent(name, first -> new ArrayList<>()).add(kv);
            }
        }
        below = new Index<>(groups);
    }

    static String textOf(KeyValue kv) {
        String text = kv.text();
        return text.startsWith("\uFEFF") ? text.substring(1) : text;
    }

    boolean isEmptyKey() {
        return own != null && (own.wire.getValue().isEmpty() || (isSealed(last()) && text().isEmpty()));
    }

    boolean hasText() {
        return !sources.isEmpty() && !last().isJsonNull();
    }

    boolean hasValue() {
        return !sources.isEmpty() && !isNull(last());
    }

    /** Like {@link #hasValue}, but a sealed text counts as its content. */
    boolean hasPlainValue() {
        return hasValue() && !isNull(opened(last()));
    }

    String text() {
        String text = plain(label, storedText());
        readAsText = true;
        return text;
    }

    String plain(String name, String stored) {
        return Seals.requirePlain(name, seals.open(name, stored));
    }

    String storedText() {
        if (!hasText()) {
            throw new InvalidConfigException(label + " is missing");
        }
        if (!last().isJsonPrimitive()) {
            throw new InvalidConfigException(label + " is not a single value");
        }
        checkEncoding();
        return last().getAsString();
    }

    /** The field of a struct, in any spelling. */
    synchronized Field field(String name) {
        return fields.computeIfAbsent(
                name, first -> child(below.spellingOf(name), members(document -> document.spellingOf(name))));
    }

    Map<String, Field> entries() {
        Map<String, Field> entries = new TreeMap<>();
        Stream.<Index<?>>concat(documents().stream(), Stream.of(below))
                .flatMap(index -> index.exact.keySet().stream())
                .distinct()
                .forEach(name -> entries.put(name, child(name, members(document -> name))));
        entries.values().removeIf(entry -> !entry.hasText() && entry.keys.isEmpty());
        return entries;
    }

    List<Field> items() {
        if (!hasPlainValue()) {
            return below.exact.keySet().stream()
                    .sorted(Comparator.comparing(name -> new BigInteger(name.matches("[0-9]+") ? name : "-1")))
                    .map(name -> child(name, List.of()))
                    .toList();
        }
        if (!(parsed(last()) instanceof JsonArray array)) {
            throw new InvalidConfigException(label + " is not a JSON array");
        }
        return IntStream.range(0, array.size())
                .mapToObj(at -> child(Integer.toString(at), List.of(array.get(at))))
                .toList();
    }

    private Field child(String name, List<JsonElement> members) {
        List<KeyValue> subtree = below.exact.getOrDefault(name, List.of());
        boolean isMasked = !label.equals(key);
        String inner = !isMasked && sources.stream().anyMatch(Field::isSealed) ? prefix + "*" : mask;
        // The name of a stored key is no secret, and neither is a name that the document lacks.
        boolean isSecret = inner != null && subtree.isEmpty() && (isMasked || !members.isEmpty());
        String path = prefix + name;
        return new Field(path, path + "/", isSecret ? inner : path, inner, subtree, members, seals);
    }

    private List<JsonElement> members(Function<Index<JsonElement>, String> name) {
        return documents().stream()
                .map(document -> document.exact.get(name.apply(document)))
                .filter(Objects::nonNull)
                .toList();
    }

    private synchronized List<Index<JsonElement>> documents() {
        if (documents == null) {
            List<Index<JsonElement>> found = new ArrayList<>();
            boolean isWrong = false;
            for (JsonElement source : sources) {
                JsonElement value = parsed(source);
                if (value.isJsonObject()) {
                    found.add(new Index<>(value.getAsJsonObject().asMap()));
                    isWrong = false;
                } else if (value.isJsonNull() || !isNull(value)) {
                    found.clear();
                    isWrong = !value.isJsonNull();
                }
            }
            // A parser that has taken the text reads the document itself, perhaps in a dialect with comments.
            if (isWrong && !(readAsText && text().strip().startsWith("{"))) {
                throw new InvalidConfigException(label + " must have fields, but is not a JSON object");
            }
            documents = found;
        }
        return documents;
    }

    /** Reads a text that is a JSON object or array. Any other source stays as it is. */
    private JsonElement parsed(JsonElement stored) {
        JsonElement source = opened(stored);
        String text = source.isJsonPrimitive() ? source.getAsString().strip() : "";
        if (!text.startsWith("{") && !text.startsWith("[")) {
            return source;
        }
        checkEncoding();
        try (var reader = new JsonReader(new StringReader(text))) {
            reader.setStrictness(Strictness.STRICT);
            JsonElement value = JsonParser.parseReader(reader);
            return reader.peek() == JsonToken.END_DOCUMENT ? value : source;
        } catch (IOException | JsonParseException malformed) {
            return source;
        }
    }

    private JsonElement opened(JsonElement source) {
        return isSealed(source) ? new JsonPrimitive(seals.open(label, source.getAsString())) : source;
    }

    private static boolean isSealed(JsonElement source) {
        return source.isJsonPrimitive() && Seals.alone(source.getAsString()) != null;
    }

    private void checkEncoding() {
        if (own != null && !own.wire.getValue().isValidUtf8()) {
            throw new InvalidConfigException(key + " is not UTF-8");
        }
    }

    private JsonElement last() {
        return sources.get(sources.size() - 1);
    }

    private static boolean isNull(JsonElement source) {
        return source.isJsonNull()
                || (source.isJsonPrimitive()
                        && List.of("", "null").contains(source.getAsString().strip()));
    }
}
