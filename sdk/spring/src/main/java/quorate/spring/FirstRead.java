package quorate.spring;

import java.util.Arrays;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.Executor;
import java.util.function.Function;
import org.springframework.boot.context.event.ApplicationContextInitializedEvent;
import org.springframework.boot.context.event.ApplicationEnvironmentPreparedEvent;
import org.springframework.boot.context.event.SpringApplicationEvent;
import org.springframework.cloud.context.environment.EnvironmentChangeEvent;
import org.springframework.cloud.logging.LoggingRebinder;
import org.springframework.context.ApplicationListener;
import org.springframework.core.Ordered;
import org.springframework.core.annotation.AnnotatedElementUtils;
import org.springframework.core.env.ConfigurableEnvironment;
import org.springframework.util.ClassUtils;
import org.springframework.util.ReflectionUtils;
import quorate.Cache;
import quorate.Quorate;
import quorate.QuorateException;
import quorate.Tree;

/**
 * Reads the imports before logging and conditions need them. No bean is known yet, so {@link LiveProperties} checks the values later.
 *
 * <p>It has a separate client. Spring Boot drops all log lines at this time, so a lasting client would not report an outage.
 *
 * <p>A test's dynamic properties may name another cluster, and arrive only with the context's initializers. The read waits for
 * them, so that the test never calls the cluster of {@code application.properties}.
 */
final class FirstRead implements ApplicationListener<SpringApplicationEvent>, Ordered {
    /** Just after the listener that loads the configuration files. Its class has another package in Spring Boot 4. */
    private static final int ORDER = HIGHEST_PRECEDENCE + 11;

    private static final String DYNAMIC = "org.springframework.test.context.DynamicPropertySource";

    private Imports imports;
    private boolean waits;

    @Override
    public int getOrder() {
        return ORDER;
    }

    @Override
    public void onApplicationEvent(SpringApplicationEvent event) {
        if (event instanceof ApplicationEnvironmentPreparedEvent prepared) {
            imports = new Imports();
            // In a @SpringBootTest, the main class is the test.
            waits = !imports.attach(prepared.getEnvironment()).isEmpty()
                    && ClassUtils.isPresent(
                            DYNAMIC, event.getSpringApplication().getClassLoader())
                    && hasDynamicProperties(event.getSpringApplication().getMainApplicationClass());
            if (!waits) {
                readAll(prepared.getEnvironment());
            }
        } else if (event instanceof ApplicationContextInitializedEvent initialized) {
            imports.handTo(initialized.getApplicationContext());
            if (waits) {
                ConfigurableEnvironment environment =
                        initialized.getApplicationContext().getEnvironment();
                readAll(environment);
                var levels = new LoggingRebinder();
                levels.setEnvironment(environment);
                levels.onApplicationEvent(new EnvironmentChangeEvent(Set.of()));
            }
        }
    }

    private static boolean hasDynamicProperties(Class<?> type) {
        return type != null
                && (Arrays.stream(ReflectionUtils.getAllDeclaredMethods(type))
                                .anyMatch(method -> AnnotatedElementUtils.isAnnotated(method, DYNAMIC))
                        || ClassUtils.getAllInterfacesForClassAsSet(type).stream()
                                .anyMatch(each -> each != type && hasDynamicProperties(each))
                        || (ClassUtils.isInnerClass(type) && hasDynamicProperties(type.getEnclosingClass())));
    }

    private void readAll(ConfigurableEnvironment environment) {
        List<ConfigImport> sources = imports.attach(environment);
        if (sources.isEmpty() || !Clients.enabled(environment)) {
            return;
        }
        try (Quorate client = Clients.connect(environment)) {
            // During an outage, each path without a copy takes a whole timeout.
            Executor threads = work -> new Thread(work, "quorate-import").start();
            Map<ConfigImport, CompletableFuture<Tree>> trees = new LinkedHashMap<>();
            sources.forEach(each -> trees.put(each, CompletableFuture.supplyAsync(() -> fetch(client, each), threads)));
            trees.forEach((source, tree) -> {
                boolean unread = !source.equals(sources.get(sources.size() - 1));
                try {
                    imports.install(source, read(client, environment, source, await(tree), unread));
                } catch (QuorateException error) {
                    if (!source.mayLoadLater(error, environment) && !source.maySkip(error)) {
                        throw new IllegalStateException("cannot import " + source + ": " + error.getMessage(), error);
                    }
                    if (Clients.isOutage(error)) {
                        imports.unanswered.add(source);
                    }
                }
            });
        }
    }

    /** A typed configuration would store this tree as the last valid one, so it only serves as the fallback. */
    private static Tree fetch(Quorate client, ConfigImport source) {
        try (Cache cache = client.configurationCache(source.path)) {
            return cache.snapshot();
        }
    }

    private static Tree await(CompletableFuture<Tree> tree) {
        try {
            return tree.join();
        } catch (CompletionException error) {
            throw error.getCause() instanceof RuntimeException cause ? cause : error;
        }
    }

    private Map<String, Object> read(
            Quorate client, ConfigurableEnvironment environment, ConfigImport source, Tree newest, boolean unread) {
        Function<Tree, Map<String, Object>> parse = tree -> {
            Map<String, Object> values = Documents.read(source, tree, environment);
            return imports.pin(Map.of(source, values), () -> {
                Bindings.checkLogLevels(imports, Bindings.copy(environment), unread);
                return values;
            });
        };
        try {
            return parse.apply(newest);
        } catch (IllegalArgumentException invalid) {
            try (var lastValid = client.config(source.path, fields -> parse.apply(fields.tree()))) {
                return lastValid.get();
            }
        }
    }
}
