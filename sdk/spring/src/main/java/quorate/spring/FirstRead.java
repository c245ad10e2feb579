package quorate.spring;

import java.util.List;
import java.util.Map;
import java.util.function.Function;
import org.springframework.boot.context.event.ApplicationEnvironmentPreparedEvent;
import org.springframework.boot.env.EnvironmentPostProcessorApplicationListener;
import org.springframework.context.ApplicationListener;
import org.springframework.core.Ordered;
import org.springframework.core.env.ConfigurableEnvironment;
import quorate.Cache;
import quorate.Quorate;
import quorate.QuorateException;
import quorate.Tree;

/**
 * Reads the imports before logging and conditions need them. No bean is known yet, so {@link LiveProperties} checks the values later.
 *
 * <p>It has a separate client. Spring Boot drops all log lines at this time, so a lasting client would not report an outage.
 */
final class FirstRead implements ApplicationListener<ApplicationEnvironmentPreparedEvent>, Ordered {
    @Override
    public int getOrder() {
        return EnvironmentPostProcessorApplicationListener.DEFAULT_ORDER + 1;
    }

    @Override
    public void onApplicationEvent(ApplicationEnvironmentPreparedEvent event) {
        ConfigurableEnvironment environment = event.getEnvironment();
        List<ConfigImport> imports = ConfigImport.allOf(environment);
        if (imports.isEmpty() || !Clients.enabled(environment)) {
            return;
        }
        try (Quorate client = Clients.connect(environment)) {
            for (ConfigImport source : imports) {
                try {
                    source.install(environment.getPropertySources(), read(client, environment, source));
                } catch (QuorateException error) {
                    if (!source.optional || !Clients.isOutage(error)) {
                        throw new IllegalStateException("cannot import " + source + ": " + error.getMessage(), error);
                    }
                }
            }
        }
    }

    private static Map<String, Object> read(Quorate client, ConfigurableEnvironment environment, ConfigImport source) {
        Function<Tree, Map<String, Object>> parse = tree -> {
            Map<String, Object> values = source.properties(tree);
            Bindings.checkLogLevels(Bindings.with(environment, source, values));
            return values;
        };
        // A typed configuration would store this tree as the last valid one. It only serves as the fallback.
        try (Cache cache = client.cache(source.path)) {
            return parse.apply(cache.snapshot());
        } catch (IllegalArgumentException invalid) {
            try (var lastValid = client.config(source.path, fields -> parse.apply(fields.tree()))) {
                return lastValid.get();
            }
        }
    }
}
