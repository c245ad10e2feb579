package quorate.spring;

import java.util.AbstractMap;
import java.util.Collections;
import java.util.HashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.Supplier;
import java.util.stream.Stream;
import org.springframework.boot.context.properties.ConfigurationPropertiesBindHandlerAdvisor;
import org.springframework.boot.context.properties.bind.AbstractBindHandler;
import org.springframework.boot.context.properties.bind.BindContext;
import org.springframework.boot.context.properties.bind.BindHandler;
import org.springframework.boot.context.properties.bind.Bindable;
import org.springframework.boot.context.properties.source.ConfigurationPropertyCaching;
import org.springframework.boot.context.properties.source.ConfigurationPropertyName;
import org.springframework.boot.env.OriginTrackedMapPropertySource;
import org.springframework.boot.origin.OriginTrackedValue;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.core.env.ConfigurableEnvironment;

/**
 * The values of all imports of one environment.
 *
 * <p>A library such as jasypt may wrap each property source. So a source is added once and never replaced, and only its content
 * changes. A check reads new values through the same wrappers, while all other threads still see the installed values.
 */
final class Imports implements ConfigurationPropertiesBindHandlerAdvisor {
    private static final String BEAN = "quorateImports";

    /** The imports for which {@link FirstRead} has got neither an answer nor a copy. */
    final Set<ConfigImport> unanswered = new LinkedHashSet<>();

    private final Set<ConfigImport> known = new LinkedHashSet<>();
    private volatile Map<ConfigImport, Map<String, Object>> installed = Map.of();

    /** The sealed values at the first binding of each bean. A record keeps them for good. */
    private final Map<String, List<SealedProperty>> firstBound = new ConcurrentHashMap<>();

    /** The same for the last binding. A bean keeps these until Spring has bound it again. */
    private final Map<String, List<SealedProperty>> lastBound = new ConcurrentHashMap<>();

    @SuppressWarnings("ThreadLocalUsage") // A JVM can have several environments.
    private final ThreadLocal<Map<ConfigImport, Map<String, Object>>> pinned = new ThreadLocal<>();

    /** A context that has not started through {@code SpringApplication} has had no {@link FirstRead}. */
    static Imports of(ConfigurableApplicationContext context) {
        return context.getBeanFactory().getSingleton(BEAN) instanceof Imports imports
                ? imports
                : new Imports().handTo(context);
    }

    Imports handTo(ConfigurableApplicationContext context) {
        context.getBeanFactory().registerSingleton(BEAN, this);
        return this;
    }

    /** Returns all imports, and gives each new one its property source. */
    List<ConfigImport> attach(ConfigurableEnvironment environment) {
        for (ConfigImport source : ConfigImport.allOf(environment)) {
            if (known.add(source)) {
                var values = new OriginTrackedMapPropertySource(source.toString(), new View(source));
                environment.getPropertySources().addBefore(source.anchor().getName(), values);
            }
        }
        return List.copyOf(known);
    }

    /** Replaces all values of an import in one step. */
    synchronized void install(ConfigImport source, Map<String, Object> values) {
        installed = merged(installed, Map.of(source, values));
    }

    Map<String, Object> values(ConfigImport source) {
        return visible().getOrDefault(source, Map.of());
    }

    boolean hasValue(Object text) {
        return bareValues()
                .anyMatch(value -> value instanceof SealedProperty secret
                        ? value.equals(text)
                                || secret.opened()
                                        .filter(plain -> plain.equals(text))
                                        .isPresent()
                        : value.toString().equals(text));
    }

    /** The plain texts of the sealed values that the application has read, also of replaced ones that a bean may still have. */
    Stream<String> openedTexts() {
        Stream<SealedProperty> bound = Stream.concat(firstBound.values().stream(), lastBound.values().stream())
                .flatMap(List::stream);
        return Stream.concat(sealedValues(), bound)
                .flatMap(value -> value.opened().stream())
                .filter(text -> !text.isEmpty());
    }

    /** Like {@link Documents#shown}, for any spelling of a property, and for the names above it. */
    String shown(String name) {
        var asked = ConfigurationPropertyName.adapt(name, '.');
        for (Map<String, Object> values : visible().values()) {
            for (var property : values.entrySet()) {
                String shown = Documents.shown(name, property.getValue());
                var own = ConfigurationPropertyName.adapt(property.getKey(), '.');
                if (!shown.equals(name) && (asked.equals(own) || asked.isAncestorOf(own))) {
                    return shown;
                }
            }
        }
        return name;
    }

    private Stream<SealedProperty> sealedValues() {
        return bareValues().filter(SealedProperty.class::isInstance).map(SealedProperty.class::cast);
    }

    /** Takes over the sealed values that are open already, so that the change of another key costs no key exchange. */
    Map<String, Object> reusing(ConfigImport source, Map<String, Object> next) {
        Map<String, Object> before = values(source);
        next.replaceAll((name, value) ->
                bare(value) instanceof SealedProperty && value.equals(before.get(name)) ? before.get(name) : value);
        return next;
    }

    private Stream<Object> bareValues() {
        return visible().values().stream()
                .flatMap(values -> values.values().stream())
                .map(Imports::bare);
    }

    private static Object bare(Object value) {
        return value instanceof OriginTrackedValue tracked ? tracked.getValue() : value;
    }

    /** During the work, this thread sees the present values with these changes, and no later change. */
    <T> T pin(Map<ConfigImport, Map<String, Object>> changes, Supplier<T> work) {
        var outer = pinned.get();
        pinned.set(merged(installed, changes));
        try {
            return work.get();
        } finally {
            pinned.set(outer);
        }
    }

    /** Spring caches the names of a source during a binding. After two overlapping bindings, it would cache them for good. */
    @Override
    public BindHandler apply(BindHandler parent) {
        return new AbstractBindHandler(opening(parent)) {
            @Override
            public <T> Bindable<T> onStart(ConfigurationPropertyName name, Bindable<T> target, BindContext context) {
                if (context.getDepth() == 0) {
                    ConfigurationPropertyCaching.get(context.getSources()).clear();
                    firstBound.putIfAbsent(
                            name + " " + target.getType(), sealedValues().toList());
                }
                return super.onStart(name, target, context);
            }

            @Override
            public void onFinish(ConfigurationPropertyName name, Bindable<?> target, BindContext context, Object result)
                    throws Exception {
                if (context.getDepth() == 0) {
                    lastBound.put(name + " " + target.getType(), sealedValues().toList());
                }
                super.onFinish(name, target, context, result);
            }
        };
    }

    /** Spring converts nothing for a field of the type Object, as in an untyped map. */
    static BindHandler opening(BindHandler parent) {
        return new AbstractBindHandler(parent) {
            @Override
            public Object onSuccess(
                    ConfigurationPropertyName name, Bindable<?> target, BindContext context, Object result) {
                return super.onSuccess(
                        name, target, context, result instanceof SealedProperty ? result.toString() : result);
            }
        };
    }

    private Map<ConfigImport, Map<String, Object>> visible() {
        return Objects.requireNonNullElse(pinned.get(), installed);
    }

    static <K, V> Map<K, V> merged(Map<K, V> before, Map<K, V> changes) {
        var all = new HashMap<>(before);
        all.putAll(changes);
        return all;
    }

    private final class View extends AbstractMap<String, Object> {
        private final ConfigImport source;

        View(ConfigImport source) {
            this.source = source;
        }

        private Map<String, Object> present() {
            return Collections.unmodifiableMap(Imports.this.values(source));
        }

        @Override
        public Object get(Object name) {
            return present().get(name);
        }

        @Override
        public boolean containsKey(Object name) {
            return present().containsKey(name);
        }

        @Override
        public Set<String> keySet() {
            return present().keySet();
        }

        @Override
        public Set<Map.Entry<String, Object>> entrySet() {
            return present().entrySet();
        }
    }
}
