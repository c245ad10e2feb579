package quorate.spring;

import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.TreeSet;
import java.util.function.Function;
import java.util.function.Supplier;
import java.util.stream.Stream;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.boot.context.properties.bind.BindMethod;
import org.springframework.boot.context.properties.bind.Bindable;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.boot.context.properties.bind.PropertySourcesPlaceholdersResolver;
import org.springframework.boot.context.properties.source.ConfigurationProperty;
import org.springframework.boot.context.properties.source.ConfigurationPropertyName;
import org.springframework.boot.context.properties.source.ConfigurationPropertySources;
import org.springframework.boot.context.properties.source.IterableConfigurationPropertySource;
import org.springframework.core.env.ConfigurableEnvironment;
import org.springframework.core.env.Environment;
import org.springframework.core.env.MutablePropertySources;
import quorate.InvalidConfigException;

/**
 * Refuses a candidate that this instance could not try, or could not undo, without a restart.
 *
 * <p>It compares the values that the application would see. So it follows placeholders, and skips an overridden property.
 */
final class Restarts {
    /** Spring Boot and the starter read these once, when they create their beans. */
    private static final List<String> READ_ONCE = List.of("spring", "server", "management", "logging", "quorate");

    /** Spring Cloud applies these exceptions at each change. */
    private static final List<String> APPLIED = List.of("logging.level", "spring.cloud.gateway.server.webflux.routes");

    private final ConfigurableListableBeanFactory beans;
    private final ConfigurableEnvironment environment;
    private final Bindings bindings;

    Restarts(ConfigurableListableBeanFactory beans, ConfigurableEnvironment environment, Bindings bindings) {
        this.beans = beans;
        this.environment = environment;
        this.bindings = bindings;
    }

    /** The prefixes of the properties that the application applies by itself. */
    static List<String> declaredLive(Environment environment) {
        return Binder.get(environment)
                .bind("quorate.config.live", Bindable.listOf(String.class))
                .orElse(List.of());
    }

    static boolean covers(List<String> prefixes, ConfigurationPropertyName name) {
        return prefixes.stream()
                .map(prefix -> ConfigurationPropertyName.adapt(prefix, '.'))
                .anyMatch(prefix -> prefix.equals(name) || prefix.isAncestorOf(name));
    }

    static String refusal(Object properties) {
        return "only a restart applies " + properties + ", so this instance cannot try it; see quorate.config.live";
    }

    void check(
            Imports imports,
            Map<ConfigImport, Map<String, Object>> before,
            Map<ConfigImport, Map<String, Object>> after) {
        List<String> live = declaredLive(environment);
        Supplier<Map<String, Object>> read = () -> fixedValues(Bindings.copy(environment), live);
        Map<String, Object> old = imports.pin(before, read);
        Map<String, Object> next = imports.pin(after, read);
        Set<String> changed = new TreeSet<>(old.keySet());
        changed.addAll(next.keySet());
        changed.removeIf(name -> Objects.equals(old.get(name), next.get(name)));
        if (!changed.isEmpty()) {
            Set<String> shown = new TreeSet<>();
            for (String name : changed) {
                shown.add(imports.pin(next.containsKey(name) ? after : before, () -> imports.shown(name)));
            }
            throw new InvalidConfigException(refusal(String.join(", ", shown)));
        }
    }

    /** All that must stay the same, by the name of its property. A sealed value opens here only through a placeholder. */
    private Map<String, Object> fixedValues(MutablePropertySources sources, List<String> live) {
        List<String> injectedOnce = prefixes(bindings.targets().stream().filter(this::isInjectedOnce));
        // The default of an object from a @Bean method is unknown, so the return could not remove a new property.
        List<String> withoutDefaults = prefixes(bindings.targets().stream().filter(target -> !target.complete()));
        boolean rotates = beans.containsBeanDefinition(PoolCredentials.BEAN);
        var resolver = new PropertySourcesPlaceholdersResolver(sources);
        Map<String, Object> values = new HashMap<>();
        for (var source : ConfigurationPropertySources.from(sources)) {
            if (source instanceof IterableConfigurationPropertySource names) {
                for (ConfigurationPropertyName name : names) {
                    if (covers(live, name)
                            || covers(APPLIED, name)
                            || (rotates && covers(PoolCredentials.NAMES, name))) {
                        continue;
                    }
                    ConfigurationProperty property = source.getConfigurationProperty(name);
                    if (property != null && (covers(READ_ONCE, name) || covers(injectedOnce, name))) {
                        values.putIfAbsent(
                                name.toString(), resolved(resolver::resolvePlaceholders, property.getValue()));
                    } else if (covers(withoutDefaults, name)) {
                        values.putIfAbsent(name.toString(), true);
                    }
                }
            }
        }
        var lenient = ConfigurationPropertySources.createPropertyResolver(sources);
        lenient.setIgnoreUnresolvableNestedPlaceholders(true);
        for (String expression : bindings.singletonExpressions()) {
            String name = expression.replaceFirst("(?s)^.*?\\$\\{([^:}]*).*", "$1");
            if (!covers(live, ConfigurationPropertyName.adapt(name, '.'))) {
                values.put("@Value " + expression, resolved(lenient::resolvePlaceholders, expression));
            }
        }
        return values;
    }

    /** A property that no bean reads may have a placeholder that fails. */
    private static Object resolved(Function<String, Object> resolver, Object value) {
        try {
            return value instanceof String text ? resolver.apply(text) : value;
        } catch (RuntimeException unresolved) {
            return value;
        }
    }

    /** A record never changes, so a singleton that has got one keeps its values. */
    private boolean isInjectedOnce(Bindings.Target target) {
        return target.method() == BindMethod.VALUE_OBJECT
                && Stream.of(beans.getDependentBeans(target.bean()))
                        .anyMatch(user -> beans.containsBeanDefinition(user)
                                && beans.getMergedBeanDefinition(user).isSingleton());
    }

    private static List<String> prefixes(Stream<Bindings.Target> targets) {
        return targets.map(target -> target.annotation().prefix()).toList();
    }
}
