package quorate.spring;

import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.TreeSet;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.Supplier;
import org.apache.commons.logging.Log;
import org.apache.commons.logging.LogFactory;
import org.springframework.cloud.context.environment.EnvironmentChangeEvent;
import org.springframework.cloud.context.scope.refresh.RefreshScope;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.event.ContextClosedEvent;
import org.springframework.context.event.ContextRefreshedEvent;
import org.springframework.context.event.EventListener;
import org.springframework.core.Ordered;
import org.springframework.core.annotation.Order;
import org.springframework.core.env.ConfigurableEnvironment;
import org.springframework.util.function.SingletonSupplier;
import quorate.Cache;
import quorate.Config;
import quorate.Quorate;
import quorate.QuorateException;

/**
 * The newest valid configuration. This bean follows the {@code quorate:} imports. A change reaches the environment only if all
 * beans can be bound to it. The library keeps the last valid tree, and reports an invalid one.
 */
public final class LiveProperties {
    private static final Log LOG = LogFactory.getLog(LiveProperties.class);

    /** An optional import that has not loaded yet tries again after this pause. */
    private static final long RETRY_MS = 1000;

    private final Quorate client;
    private final ConfigurableApplicationContext context;
    private final ConfigurableEnvironment environment;
    private final Supplier<Bindings> bindings;
    private final List<ConfigImport> imports;
    private final Map<ConfigImport, Config<Map<String, Object>>> configs = new ConcurrentHashMap<>();
    private final Map<String, Cache> caches = new ConcurrentHashMap<>();
    private final List<Thread> retries = new ArrayList<>();
    private volatile Map<Class<?>, Object> bound = new ConcurrentHashMap<>();
    private volatile boolean closed;

    LiveProperties(Quorate client, ConfigurableApplicationContext context) {
        this.client = client;
        this.context = context;
        environment = context.getEnvironment();
        bindings = SingletonSupplier.of(() -> new Bindings(context.getBeanFactory()));
        imports = ConfigImport.allOf(environment);
    }

    /**
     * Returns the present value of a {@code @ConfigurationProperties} class, which may be a record. This makes no call. Each
     * change creates a new object, so one object never shows a part of a transaction.
     *
     * @throws IllegalArgumentException if the application has no such bean
     */
    public <T> T get(Class<T> type) {
        return type.cast(
                bound.computeIfAbsent(type, missing -> bindings.get().create(Bindings.copy(environment), type)));
    }

    /** Replaces the unchecked values of {@link FirstRead}, before any bean is bound to them. */
    void load() {
        List<ConfigImport> failed = new ArrayList<>();
        for (ConfigImport source : imports) {
            try {
                loadUnlessOptional(source);
            } catch (QuorateException error) {
                // The invalid value may belong to a later import, which is about to return to its last valid tree.
                failed.add(source);
            }
        }
        failed.forEach(this::loadUnlessOptional);
    }

    private void loadUnlessOptional(ConfigImport source) {
        try {
            source.install(environment.getPropertySources(), open(source).get());
        } catch (QuorateException error) {
            if (!source.optional || !Clients.isOutage(error)) {
                throw error;
            }
            LOG.info("the application starts without " + source + ", and loads it when the cluster answers");
        }
    }

    private Config<Map<String, Object>> open(ConfigImport source) {
        // FirstRead opens a plain cache at the next start, and only an open cache keeps its copy up to date.
        if (environment.containsProperty("quorate.cache-dir")) {
            caches.computeIfAbsent(source.path, client::cache);
        }
        Bindings checks = bindings.get();
        Config<Map<String, Object>> config = client.config(source.path, fields -> {
            Map<String, Object> values = source.properties(fields.tree());
            checks.check(Bindings.with(environment, source, values));
            return values;
        });
        // The library's warning leaves out the message of a parser. The messages of these checks have no values.
        config.onInvalid(
                refusal -> LOG.info(source + " is refused: " + refusal.cause().getMessage()));
        configs.put(source, config);
        return config;
    }

    /** Changes wait until all beans exist, so that each bean gets its refresh. */
    @EventListener
    synchronized void follow(ContextRefreshedEvent event) {
        if (event.getApplicationContext() != context) {
            return;
        }
        for (ConfigImport source : imports) {
            if (configs.containsKey(source)) {
                configs.get(source).onChange(change -> apply(source, change.value()));
            } else {
                var retry = new Thread(() -> loadLate(source), "quorate-import");
                retry.setDaemon(true);
                retry.start();
                retries.add(retry);
            }
        }
    }

    private void loadLate(ConfigImport source) {
        boolean warned = false;
        while (!closed) {
            try {
                Thread.sleep(RETRY_MS);
                open(source).onChange(change -> apply(source, change.value()));
                return;
            } catch (InterruptedException closing) {
                return;
            } catch (QuorateException error) {
                if (!warned && !closed && !Clients.isOutage(error)) {
                    warned = true;
                    LOG.warn("cannot import " + source + " yet: " + error.getMessage());
                }
            }
        }
    }

    private synchronized void apply(ConfigImport source, Map<String, Object> values) {
        Map<String, Object> before = source.installed(environment.getPropertySources());
        Set<String> changed = new TreeSet<>(before.keySet());
        changed.addAll(values.keySet());
        changed.removeIf(name -> Objects.equals(before.get(name), values.get(name)));
        if (closed || changed.isEmpty()) {
            return;
        }
        source.install(environment.getPropertySources(), values);
        LOG.info(source + " has changed the properties " + changed);
        // A thread of the library may not know the classes of an executable jar.
        ClassLoader loader = Thread.currentThread().getContextClassLoader();
        Thread.currentThread().setContextClassLoader(context.getClassLoader());
        try {
            context.publishEvent(new EnvironmentChangeEvent(context, changed));
        } finally {
            context.getBeanProvider(RefreshScope.class).ifAvailable(RefreshScope::refreshAll);
            Thread.currentThread().setContextClassLoader(loader);
        }
    }

    /** Runs first, so that the application's listeners get the new values. */
    @EventListener(EnvironmentChangeEvent.class)
    @Order(Ordered.HIGHEST_PRECEDENCE)
    void forget() {
        bound = new ConcurrentHashMap<>();
    }

    @EventListener
    synchronized void stop(ContextClosedEvent event) {
        if (event.getApplicationContext() == context) {
            closed = true;
            retries.forEach(Thread::interrupt);
        }
    }

    /** Describes each import in one word. */
    Map<String, String> states() {
        Map<String, String> states = new LinkedHashMap<>();
        imports.forEach(source -> states.put(source.path, state(configs.get(source))));
        return states;
    }

    private static String state(Config<?> config) {
        if (config == null) {
            return "missing";
        }
        if (config.invalid().isPresent()) {
            return "invalid";
        }
        return config.isStale() ? "stale" : "current";
    }
}
