package quorate.spring;

import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.HashSet;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.NavigableSet;
import java.util.Objects;
import java.util.Set;
import java.util.TreeSet;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import org.springframework.boot.cloud.CloudPlatform;
import org.springframework.boot.env.PropertiesPropertySourceLoader;
import org.springframework.boot.origin.Origin;
import org.springframework.boot.origin.OriginTrackedValue;
import org.springframework.core.env.Environment;
import org.springframework.core.env.MapPropertySource;
import org.springframework.core.io.ByteArrayResource;
import org.springframework.util.StringUtils;
import quorate.InvalidConfigException;
import quorate.KeyValue;
import quorate.SealedText;
import quorate.Tree;

/**
 * Turns the tree of an import into properties, as Spring Boot reads a file. The key of the path has the first documents, and the
 * keys below it are the last one. A later document wins, also under another spelling, and replaces a list as a whole.
 */
final class Documents {
    private static final Pattern INDEX = Pattern.compile("\\[\\d+]");
    private static final Pattern OUTSIDE_BRACKETS = Pattern.compile("(?:^|])[^\\[]+");
    private static final Pattern NOT_ASCII = Pattern.compile("\\\\\\\\|\\\\?(\\P{ASCII})");

    /** Actuator and Spring's error reports show this. */
    record KeyOrigin(String key, boolean isSealedDocument) implements Origin {
        @Override
        public String toString() {
            return "Quorate key " + key;
        }
    }

    private final ConfigImport source;
    private final Environment environment;
    private final Map<String, Object> merged = new LinkedHashMap<>();

    private Documents(ConfigImport source, Environment environment) {
        this.source = source;
        this.environment = environment;
    }

    /** Each value is in an {@link OriginTrackedValue}. A malformed tree is an {@link InvalidConfigException}. */
    static Map<String, Object> read(ConfigImport source, Tree tree, Environment environment) {
        var documents = new Documents(source, environment);
        tree.get(source.path).ifPresent(documents::addDocuments);
        documents.addKeys(tree);
        String prefix = source.prefix.isEmpty() ? "" : source.prefix + ".";
        Map<String, Object> values = new LinkedHashMap<>();
        documents.merged.forEach((name, value) -> values.put(prefix + name, value));
        return values;
    }

    /** The name for logs and errors. The names in a sealed document are secret, so these get its key and a star. */
    static String shown(String name, Object value) {
        return Origin.from(value) instanceof KeyOrigin origin && origin.isSealedDocument() ? origin.key() + "/*" : name;
    }

    private void addDocuments(KeyValue key) {
        boolean isSealed = new SealedText(text(key)).isSealed();
        String text = isSealed ? new SealedProperty(key.key(), text(key), environment).toString() : text(key);
        for (Map<String, Object> document : parse(text)) {
            // Spring gives this name to the content of a document that is no mapping.
            if (!text.contains("document")
                    && document.keySet().stream().anyMatch(name -> name.startsWith("document"))) {
                throw new InvalidConfigException("the document " + source.path + " is no mapping of names to values");
            }
            Map<String, Object> values = new LinkedHashMap<>();
            Set<String> replaced = new HashSet<>();
            document.forEach((name, value) -> {
                values.put(name, tracked(value, key, isSealed));
                int firstItem = name.indexOf("[0]");
                replaced.add(uniform(firstItem < 0 ? name : name.substring(0, firstItem)));
            });
            add(values, replaced);
        }
    }

    /** Unlike a document, the key {@code hosts/0} replaces only one item. */
    private void addKeys(Tree tree) {
        var keys = new TreeSet<>(tree.all().stream().map(KeyValue::key).toList());
        Map<String, Object> values = new LinkedHashMap<>();
        Set<String> replaced = new HashSet<>();
        for (KeyValue key : tree.all()) {
            String text = text(key);
            if (!key.key().equals(source.path) && !(text.isEmpty() && isDirectory(keys, key.key()))) {
                String below = key.key().substring(source.path.length() + 1);
                String name = below.replaceAll("/(\\d+)(?=/|$)", "[$1]").replace('/', '.');
                TextYaml.items(text).forEach((index, value) -> values.put(name + index, tracked(value, key, false)));
                replaced.add(uniform(name));
            }
        }
        add(values, replaced);
    }

    /** The properties with the uniform names {@code replaced} lose their earlier value, and their earlier items. */
    private void add(Map<String, Object> document, Set<String> replaced) {
        Map<String, Object> byUniformName = new HashMap<>();
        document.forEach((name, value) -> byUniformName.put(uniform(name), value));
        if (applies(byUniformName)) {
            merged.keySet()
                    .removeIf(name -> !byUniformName.containsKey(uniform(name)) && isIn(replaced, uniform(name)));
            // A placeholder may use the earlier spelling, so that name stays.
            merged.replaceAll((name, value) -> byUniformName.getOrDefault(uniform(name), value));
            merged.putAll(document);
        }
    }

    private static boolean isIn(Set<String> lists, String name) {
        return lists.contains(name)
                || INDEX.matcher(name).results().anyMatch(index -> lists.contains(name.substring(0, index.start())));
    }

    private boolean applies(Map<String, Object> document) {
        List<String> profiles = condition(document, "spring.config.activate.onprofile");
        // This was the condition before Spring Boot 2.4.
        profiles.addAll(condition(document, "spring.profiles"));
        return condition(document, "spring.config.activate.oncloudplatform").stream()
                        .allMatch(this::runsOn)
                && (profiles.isEmpty() || environment.matchesProfiles(profiles.toArray(String[]::new)));
    }

    private List<String> condition(Map<String, Object> document, String property) {
        List<String> items = new ArrayList<>();
        document.forEach((name, value) -> {
            if (isIn(Set.of(property), name)) {
                String text = environment.resolvePlaceholders(value.toString());
                items.addAll(List.of(StringUtils.tokenizeToStringArray(text, ",")));
            }
        });
        return items;
    }

    private boolean runsOn(String platform) {
        CloudPlatform wanted = Arrays.stream(CloudPlatform.values())
                .filter(each -> uniform(each.name()).equals(uniform(platform)))
                .findAny()
                .orElseThrow(() -> new InvalidConfigException(source.path + " names an unknown cloud platform"));
        return wanted == Objects.requireNonNullElse(CloudPlatform.getActive(environment), CloudPlatform.NONE);
    }

    /** Is equal for the spellings of one property. Spring's own form would also drop all letters outside ASCII. */
    private static String uniform(String name) {
        return OUTSIDE_BRACKETS
                .matcher(name)
                .replaceAll(part -> Matcher.quoteReplacement(
                        part.group().replace("-", "").replace("_", "").toLowerCase(Locale.ROOT)));
    }

    /** Consul's folders and ZooKeeper's parents are empty keys, which would hide the items of a list. */
    private static boolean isDirectory(NavigableSet<String> keys, String key) {
        String next = keys.ceiling(key + "/");
        return key.endsWith("/") || (next != null && next.startsWith(key + "/"));
    }

    private static String text(KeyValue key) {
        String text = key.text();
        return text.startsWith("\uFEFF") ? text.substring(1) : text;
    }

    private Object tracked(Object value, KeyValue key, boolean inSealedDocument) {
        Object bare = value instanceof OriginTrackedValue inFile ? inFile.getValue() : value;
        if (bare instanceof String text && (inSealedDocument || new SealedText(text).hasSeal())) {
            bare = new SealedProperty(key.key(), text, environment);
        }
        return OriginTrackedValue.of(bare, new KeyOrigin(key.key(), inSealedDocument));
    }

    private List<Map<String, Object>> parse(String text) {
        try {
            if (!source.path.endsWith(".properties")) {
                return TextYaml.parse(text);
            }
            return new PropertiesPropertySourceLoader()
                    .load(source.path, new ByteArrayResource(escaped(text))).stream()
                            .map(document -> ((MapPropertySource) document).getSource())
                            .toList();
        } catch (IOException | RuntimeException malformed) {
            // The parser's message quotes the document, which may contain secrets.
            throw new InvalidConfigException("the document " + source.path + " has a syntax error");
        }
    }

    /** A key has UTF-8, but Spring Boot reads properties as ISO 8859-1. */
    private static byte[] escaped(String text) {
        String ascii = NOT_ASCII.matcher(text).replaceAll(match -> {
            if (match.group(1) == null) {
                return "$0";
            }
            var escapes = new StringBuilder();
            match.group(1).chars().forEach(unit -> escapes.append("\\u%04x".formatted(unit)));
            return Matcher.quoteReplacement(escapes.toString());
        });
        return ascii.getBytes(StandardCharsets.US_ASCII);
    }
}
