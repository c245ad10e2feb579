package quorate.spring;

import java.io.IOException;
import java.io.StringReader;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Properties;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import org.springframework.boot.context.config.ConfigDataResource;
import org.springframework.boot.env.OriginTrackedMapPropertySource;
import org.springframework.core.env.ConfigurableEnvironment;
import org.springframework.core.env.MapPropertySource;
import org.springframework.core.env.MutablePropertySources;
import quorate.KeyValue;
import quorate.Tree;

/**
 * One {@code quorate:} entry of {@code spring.config.import}.
 *
 * <p>It has two property sources. The empty {@link Anchor} gets the precedence of the import from Spring Boot. The source with the
 * values follows it. {@code /actuator/refresh} loads all imports again, and so replaces only the anchor.
 */
final class ConfigImport extends ConfigDataResource {
    static final String SCHEME = "quorate:";

    private static final Pattern LOCATION = Pattern.compile("((?:/[^/?]+)+)/?(?:\\?prefix=([\\w.-]+))?");

    final String path;
    final boolean optional;

    /** Empty for none. */
    private final String prefix;

    ConfigImport(String location, boolean optional) {
        super(optional);
        Matcher parts = LOCATION.matcher(location);
        if (!parts.matches()) {
            throw new IllegalArgumentException("the import " + SCHEME + location
                    + " is malformed; write quorate:/PATH or quorate:/PATH?prefix=NAME");
        }
        this.path = parts.group(1);
        this.prefix = Objects.requireNonNullElse(parts.group(2), "");
        this.optional = optional;
    }

    static List<ConfigImport> allOf(ConfigurableEnvironment environment) {
        return environment.getPropertySources().stream()
                .filter(Anchor.class::isInstance)
                .map(source -> ((Anchor) source).owner)
                .toList();
    }

    /** Replaces all values of this import in one step. */
    void install(MutablePropertySources sources, Map<String, Object> values) {
        var source = new OriginTrackedMapPropertySource(toString(), values, true);
        if (sources.contains(source.getName())) {
            sources.replace(source.getName(), source);
        } else {
            sources.addAfter(new Anchor(this).getName(), source);
        }
    }

    Map<String, Object> installed(MutablePropertySources sources) {
        return sources.get(toString()) instanceof MapPropertySource source ? source.getSource() : Map.of();
    }

    /** The key of the path itself is a document. It comes first in byte order, so the keys below it win. */
    Map<String, Object> properties(Tree tree) {
        Map<String, Object> values = new LinkedHashMap<>();
        for (KeyValue key : tree.all()) {
            String text = key.text().replaceFirst("^\uFEFF", "");
            if (key.key().equals(path)) {
                document(text).forEach((name, value) -> values.put(prefixed(name.toString()), value));
            } else if (!text.isEmpty() || !isDirectory(tree, key.key())) {
                String name = key.key().substring(path.length() + 1);
                String property =
                        prefixed(name.replaceAll("/(\\d+)(?=/|$)", "[$1]").replace('/', '.'));
                TextYaml.items(text).forEach((index, value) -> values.put(property + index, value));
            }
        }
        return values;
    }

    /** Consul's folders and ZooKeeper's parents are empty keys, which would hide the items of a list. */
    private static boolean isDirectory(Tree tree, String key) {
        String prefix = key + "/";
        return key.endsWith("/")
                || tree.all().stream().anyMatch(each -> each.key().startsWith(prefix));
    }

    private String prefixed(String name) {
        return prefix.isEmpty() ? name : prefix + "." + name;
    }

    private Map<?, ?> document(String text) {
        try {
            if (path.endsWith(".properties")) {
                var properties = new Properties();
                properties.load(new StringReader(text));
                return properties;
            }
            Properties properties = TextYaml.parse(text);
            // Spring gives this name to the content of a document that is no mapping.
            if (!properties.containsKey("document") || text.contains("document")) {
                return properties;
            }
        } catch (IOException | RuntimeException malformed) {
            // The parser's message quotes the document, which may contain secrets.
            throw new IllegalArgumentException("the document " + path + " has a syntax error");
        }
        throw new IllegalArgumentException("the document " + path + " is no mapping of names to values");
    }

    @Override
    public boolean equals(Object other) {
        return other instanceof ConfigImport that && path.equals(that.path) && prefix.equals(that.prefix);
    }

    @Override
    public int hashCode() {
        return Objects.hash(path, prefix);
    }

    @Override
    public String toString() {
        return SCHEME + path + (prefix.isEmpty() ? "" : "?prefix=" + prefix);
    }

    static final class Anchor extends MapPropertySource {
        private final ConfigImport owner;

        Anchor(ConfigImport owner) {
            super("import of " + owner, Map.of());
            this.owner = owner;
        }
    }
}
