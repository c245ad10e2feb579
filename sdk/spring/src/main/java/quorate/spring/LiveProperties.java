package quorate.spring;

import java.util.ArrayList;
import java.util.Comparator;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.TreeSet;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.Supplier;
import org.apache.commons.logging.Log;
import org.apache.commons.logging.LogFactory;
import org.springframework.boot.context.properties.source.ConfigurationPropertyCaching;
import org.springframework.cloud.context.environment.EnvironmentChangeEvent;
import org.springframework.cloud.context.scope.refresh.RefreshScope;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.event.ContextClosedEvent;
import org.springframework.context.event.ContextRefreshedEvent;
import org.springframework.context.event.EventListener;
import org.springframework.core.NestedExceptionUtils;
import org.springframework.core.Ordered;
import org.springframework.core.annotation.Order;
import org.springframework.core.env.ConfigurableEnvironment;
import org.springframework.util.function.SingletonSupplier;
import quorate.Cache;
import quorate.Config;
import quorate.Fields;
import quorate.InvalidConfigException;
import quorate.Quorate;
import quorate.QuorateException;
import quorate.SealedText;

/**
 * The newest valid configuration. This bean follows the {@code quorate:} imports. A change reaches the environment only if all
 * beans can be bound to it. The library keeps the last valid tree, and reports an invalid one. The candidate of a rollout
 * passes the same check. It is also refused if it needs a restart, or if a bean or a listener fails with it.
 *
 * <p>This object's monitor keeps the events of changes in order. A manual refresh holds a lock of Spring, and so never takes it.
 */
public final class LiveProperties {
    private static final Log LOG = LogFactory.getLog(LiveProperties.class);

    /** An import that has not loaded yet tries again after this pause. */
    private static final long RETRY_MS = 1000;

    private final Quorate client;
    private final ConfigurableApplicationContext context;
    private final ConfigurableEnvironment environment;
    private final Supplier<Bindings> bindings;
    private final Imports imports;
    private final List<ConfigImport> sources;
    private final Set<ConfigImport> denied = ConcurrentHashMap.newKeySet();

    /** The values that have passed the check. Two paths that change at once must be valid together. */
    private final AtomicReference<Map<ConfigImport, Map<String, Object>>> accepted = new AtomicReference<>(Map.of());

    /** The values to which an import returns if its candidate is withdrawn. */
    private final Map<ConfigImport, Map<String, Object>> beforeCandidate = new ConcurrentHashMap<>();

    /** The values of the last valid tree of each import, with which its candidate is compared. */
    private final Map<ConfigImport, Map<String, Object>> lastValid = new ConcurrentHashMap<>();

    /** The values of the last event. A manual refresh may have installed newer ones. */
    private final Map<ConfigImport, Map<String, Object>> announced = new HashMap<>();

    /** The properties of a candidate that ended during its own event. A listener that has refused them must get them again. */
    private final Map<ConfigImport, Set<String>> overtaken = new HashMap<>();

    /** Keeps a replaced configuration from installing its values after those of its successor. */
    private final Object installing = new Object();

    private final Map<ConfigImport, Config<Map<String, Object>>> configs = new ConcurrentHashMap<>();
    private final Map<String, Cache> caches = new ConcurrentHashMap<>();
    private final List<Thread> retries = new ArrayList<>();
    private volatile Map<Class<?>, Object> bound = new ConcurrentHashMap<>();
    private volatile boolean started;
    private volatile boolean closed;

    LiveProperties(Quorate client, ConfigurableApplicationContext context) {
        this.client = client;
        this.context = context;
        environment = context.getEnvironment();
        imports = Imports.of(context);
        sources = imports.attach(environment);
        bindings = SingletonSupplier.of(() -> new Bindings(context.getBeanFactory(), imports));
    }

    /**
     * Returns the present value of a {@code @ConfigurationProperties} class, which may be a record. This makes no call. Each
     * change creates a new object, so one object never shows a part of a transaction.
     *
     * @throws IllegalArgumentException if the application has no such bean
     */
    public <T> T get(Class<T> type) {
        Supplier<Object> create = () -> bindings.get().create(Bindings.copy(environment), type);
        return type.cast(bound.computeIfAbsent(type, missing -> withClasses(() -> imports.pin(Map.of(), create))));
    }

    /**
     * Refuses the candidate of each import that has one, also after it was accepted, and so sends its rollout back. The last
     * valid values return like any change. Without a candidate, this does nothing.
     *
     * @param reason operators see its first 256 bytes, so it must not quote secrets
     */
    public void refuse(String reason) {
        configs.values().forEach(config -> config.refuse(reason));
    }

    /** Like {@link #refuse}, but spares a candidate that is newer than the running event. False: nothing was refused. */
    boolean refuseInstalled(String reason) {
        List<ConfigImport> tried = sources.stream()
                .filter(source ->
                        isCandidate(source) && isSame(configs.get(source).get(), imports.values(source)))
                .toList();
        tried.forEach(source -> configs.get(source).refuse(reason));
        return !tried.isEmpty();
    }

    /** Replaces the unchecked values of {@link FirstRead}, before any bean is bound to them. */
    void load() {
        List<ConfigImport> failed = new ArrayList<>();
        for (ConfigImport source : sources) {
            try {
                loadIfNeeded(source);
            } catch (QuorateException error) {
                // The invalid value may belong to a later import, which is about to return to its last valid tree.
                failed.add(source);
            }
        }
        // The error should not blame an empty path for the value of another.
        failed.sort(Comparator.comparing(
                        (ConfigImport source) -> imports.values(source).isEmpty())
                .thenComparing(source -> source.implied));
        failed.forEach(this::loadIfNeeded);
        if (!denied.isEmpty()) {
            warnOfRights(denied);
        }
        List<ConfigImport> missing = sources.stream().filter(this::isMissing).toList();
        if (!missing.isEmpty()) {
            LOG.warn("the application starts without " + missing + ", and loads them when the cluster answers");
        }
    }

    private void loadIfNeeded(ConfigImport source) {
        if (imports.unanswered.contains(source) && client.state() != Quorate.State.CONNECTED) {
            return;
        }
        try {
            use(source, open(source));
        } catch (QuorateException error) {
            if (source.maySkip(error)) {
                denied.add(source);
            } else if (!source.mayLoadLater(error, environment)) {
                throw error;
            }
        }
    }

    private static void warnOfRights(Set<ConfigImport> skipped) {
        LOG.warn("the application has no right to read " + skipped + ", and runs without them; grant the right, or"
                + " name the paths in spring.config.import");
    }

    private boolean isMissing(ConfigImport source) {
        return !configs.containsKey(source) && !denied.contains(source);
    }

    private Config<Map<String, Object>> open(ConfigImport source) {
        // FirstRead opens an untyped cache at the next start, and only an open cache keeps its copy up to date.
        if (Clients.keepsCopies(environment)) {
            caches.computeIfAbsent(source.path, client::configurationCache);
        }
        Bindings checks = bindings.get();
        return client.config(source.path, fields -> withClasses(() -> check(checks, source, fields)));
    }

    private Map<String, Object> check(Bindings checks, ConfigImport source, Fields fields) {
        Map<String, Object> values = imports.reusing(source, Documents.read(source, fields.tree(), environment));
        if (fields.isCandidate()) {
            new Restarts(context.getBeanFactory(), environment, checks)
                    .check(imports, Map.of(source, lastValid.get(source)), Map.of(source, values));
        }
        Config<Map<String, Object>> own = configs.get(source);
        if (own != null && !own.isCandidate()) {
            beforeCandidate.put(source, own.get());
        }
        accepted.updateAndGet(before -> {
            var after = Imports.merged(before, Map.of(source, values));
            // No check can refuse the return from a candidate, so these values must not depend on one.
            var returns = new HashMap<>(beforeCandidate);
            returns.keySet().removeIf(other -> other.equals(source) || !isCandidate(other));
            if (!returns.isEmpty()) {
                checkTogether(checks, Imports.merged(after, returns));
            }
            return checkTogether(checks, after);
        });
        if (!fields.isCandidate()) {
            lastValid.put(source, values);
        }
        return values;
    }

    private Map<ConfigImport, Map<String, Object>> checkTogether(
            Bindings checks, Map<ConfigImport, Map<String, Object>> all) {
        return imports.pin(all, () -> {
            checks.check(Bindings.copy(environment));
            return all;
        });
    }

    boolean hasCandidate() {
        return sources.stream().anyMatch(this::isCandidate);
    }

    private boolean isCandidate(ConfigImport source) {
        Config<?> config = configs.get(source);
        return config != null && config.isCandidate();
    }

    private void use(ConfigImport source, Config<Map<String, Object>> config) {
        beforeCandidate.put(source, config.get());
        Config<?> replaced = configs.put(source, config);
        denied.remove(source);
        install(source);
        if (replaced != null) {
            replaced.close();
        }
        // The return from a candidate runs no check, so later checks learn of it here.
        config.onChange(change -> accepted.updateAndGet(
                all -> Imports.merged(all, Map.of(source, configs.get(source).get()))));
        config.onInvalid(refusal -> warnOfCause(source, refusal.cause()));
        if (started) {
            config.onChange(change -> apply(source));
        }
    }

    /** The library's warning leaves out the messages of Spring's own exceptions. */
    private static void warnOfCause(ConfigImport source, Exception cause) {
        Throwable shown = cause instanceof InvalidConfigException ? cause : SealedText.concealed(cause);
        LOG.warn(source + " is refused: " + shown.getMessage());
    }

    private Map<String, Object> install(ConfigImport source) {
        synchronized (installing) {
            Map<String, Object> values = configs.get(source).get();
            imports.install(source, values);
            ConfigurationPropertyCaching.get(environment).clear();
            bound = new ConcurrentHashMap<>();
            return values;
        }
    }

    /** Changes wait until all beans exist, so that each bean gets its refresh. */
    @EventListener
    synchronized void follow(ContextRefreshedEvent event) {
        if (event.getApplicationContext() != context) {
            return;
        }
        sources.forEach(source -> announced.put(source, imports.values(source)));
        started = true;
        configs.forEach((source, config) -> config.onChange(change -> apply(source)));
        sources.stream().filter(this::isMissing).forEach(source -> {
            var retry = new Thread(() -> loadLate(source), "quorate-import");
            retry.setDaemon(true);
            retry.start();
            retries.add(retry);
        });
    }

    private void loadLate(ConfigImport source) {
        boolean warned = false;
        while (!closed && isMissing(source)) {
            try {
                Thread.sleep(RETRY_MS);
                use(source, open(source));
            } catch (InterruptedException closing) {
                return;
            } catch (QuorateException error) {
                if (source.maySkip(error)) {
                    denied.add(source);
                    warnOfRights(Set.of(source));
                } else if (!warned && !closed && !Clients.isOutage(error)) {
                    warned = true;
                    LOG.warn("cannot import " + source + " yet: " + error.getMessage());
                }
            }
        }
    }

    private synchronized void apply(ConfigImport source) {
        if (closed) {
            return;
        }
        boolean wasCandidate = isCandidate(source);
        Map<String, Object> values = install(source);
        // A candidate may begin or end during the installation.
        wasCandidate |= isCandidate(source);
        Map<String, Object> before = announced.put(source, values);
        Set<String> changed = new TreeSet<>(before.keySet());
        changed.addAll(values.keySet());
        changed.removeIf(name -> Objects.equals(before.get(name), values.get(name)));
        Set<String> shown = new TreeSet<>();
        changed.forEach(name -> shown.add(Documents.shown(name, values.getOrDefault(name, before.get(name)))));
        if (!shown.isEmpty()) {
            LOG.info(source + " has changed the properties " + shown);
        }
        changed.addAll(Objects.requireNonNullElse(overtaken.remove(source), Set.of()));
        if (changed.isEmpty()) {
            return;
        }
        try {
            withClasses(() -> {
                Set<String> removed = new TreeSet<>(changed);
                removed.removeAll(values.keySet());
                undo(source, removed);
                announce(changed);
                if (isCandidate(source)) {
                    createRefreshedBeans();
                }
                return null;
            });
        } catch (Throwable error) {
            // The library would blame the change of this call, but the installed values may be newer.
            Config<Map<String, Object>> config = configs.get(source);
            Throwable cause = NestedExceptionUtils.getMostSpecificCause(error);
            String fault = "a bean or a listener has thrown " + cause.getClass().getName();
            if (config.get().equals(values)) {
                config.refuse(fault);
            }
            throw error;
        } finally {
            // The next values may equal these, if the return to the valid ones is skipped.
            if (wasCandidate && !isSame(configs.get(source).get(), values)) {
                overtaken.put(source, changed);
            }
        }
    }

    /** Each check makes a new map, also for equal values. */
    @SuppressWarnings("ReferenceEquality")
    private static boolean isSame(Map<String, Object> present, Map<String, Object> announced) {
        return present == announced;
    }

    private void announce(Set<String> changed) {
        try {
            context.publishEvent(new EnvironmentChangeEvent(context, changed));
        } finally {
            // A wrapper may have had decrypted values in a cache until the event.
            bound = new ConcurrentHashMap<>();
            context.getBeanProvider(RefreshScope.class).ifAvailable(RefreshScope::refreshAll);
        }
    }

    /** A setter may refuse its own default. That must not keep the change from the other beans. */
    private void undo(ConfigImport source, Set<String> removed) {
        try {
            Removals.undo(context, bindings.get(), removed);
        } catch (RuntimeException error) {
            LOG.warn("a bean keeps a property that " + source + " has removed: "
                    + error.getClass().getName());
        }
    }

    /** Spring would create these beans at their next use, where a failure could not refuse the candidate. */
    private void createRefreshedBeans() {
        var beans = context.getBeanFactory();
        for (String name : beans.getBeanDefinitionNames()) {
            var definition = beans.getBeanDefinition(name);
            if ("refresh".equals(definition.getScope()) && !definition.isLazyInit()) {
                beans.getBean(name);
            }
        }
    }

    /** A thread of the library may not know the classes and resources of an executable jar. */
    private <T> T withClasses(Supplier<T> work) {
        ClassLoader loader = Thread.currentThread().getContextClassLoader();
        Thread.currentThread().setContextClassLoader(context.getBeanFactory().getBeanClassLoader());
        try {
            return work.get();
        } finally {
            Thread.currentThread().setContextClassLoader(loader);
        }
    }

    /** A manual refresh reads and checks each path again. This runs first, so that beans and listeners get the new values. */
    @EventListener
    @Order(Ordered.HIGHEST_PRECEDENCE)
    void refresh(EnvironmentChangeEvent event) {
        bound = new ConcurrentHashMap<>();
        if (!started || Thread.holdsLock(this) || !context.equals(event.getSource())) {
            return;
        }
        for (ConfigImport source : sources) {
            // A new configuration would drop the candidate for a moment.
            if (!closed && client.state() == Quorate.State.CONNECTED && !isCandidate(source)) {
                reopen(source);
            }
        }
    }

    private void reopen(ConfigImport source) {
        try {
            Config<Map<String, Object>> config = open(source);
            if (configs.containsKey(source)
                    && (config.isStale() || config.invalid().isPresent())) {
                // Its value comes from the copy, which may be older than the installed value.
                config.close();
                accepted.updateAndGet(all ->
                        Imports.merged(all, Map.of(source, configs.get(source).get())));
            } else {
                use(source, config);
            }
        } catch (QuorateException error) {
            if (!source.maySkip(error)) {
                LOG.warn("cannot refresh " + source + ": " + error.getMessage());
            }
        }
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
        sources.forEach(source -> states.put(source.path, state(source)));
        return states;
    }

    /** False while the values of an import may be out of date, or come from another cluster. */
    boolean isFollowing() {
        return sources.stream().noneMatch(this::isMissing)
                && configs.values().stream().noneMatch(Config::isStale);
    }

    private String state(ConfigImport source) {
        Config<?> config = configs.get(source);
        if (config == null) {
            return denied.contains(source) ? "denied" : "missing";
        }
        if (config.staleCause()
                .filter(cause -> cause.getMessage().contains("another cluster"))
                .isPresent()) {
            return "other-cluster";
        }
        if (config.invalid().isPresent()) {
            return "invalid";
        }
        return config.isStale() ? "stale" : "current";
    }
}
