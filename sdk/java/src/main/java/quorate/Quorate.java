package quorate;

import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.function.Consumer;
import quorate.internal.v1.AdminGrpc;
import quorate.internal.v1.StatusRequest;
import quorate.internal.v1.WatchCreate;

/**
 * A client of one cluster. A program needs only one, which all its threads share.
 *
 * <p>Each call retries at other members until its timeout. Reads are linearizable. An interrupt ends a call with a
 * {@link QuorateException}, and leaves the thread's interrupt status set.
 */
public final class Quorate extends Writes implements AutoCloseable {
    /** Whether the client reaches a quorum of the cluster. */
    public enum State {
        /** The cluster answers. The loss of one member does not end this state. */
        CONNECTED,
        /** Calls or streams have failed for 3 s, or the client has started without the cluster. */
        INTERRUPTED
    }

    /** Has no type of gRPC, which the application may lack. */
    private Object resolver;

    private Quorate(Core core) {
        super(core, null);
    }

    /** Connects with the {@code QUORATE_*} variables of the environment, like the command line. */
    public static Quorate connect() {
        return builder().connect();
    }

    /** Returns a builder whose defaults are the {@code QUORATE_*} variables of the environment. */
    public static ClientBuilder builder() {
        return builder(System.getenv());
    }

    /** Returns a builder that reads these variables instead of the environment. */
    public static ClientBuilder builder(Map<String, String> variables) {
        return new ClientBuilder(variables);
    }

    static Quorate connect(Settings settings) {
        var core = new Core(settings);
        try {
            Call.read(core, AdminGrpc.getStatusMethod(), StatusRequest.getDefaultInstance())
                    .await();
        } catch (RuntimeException error) {
            boolean mayStart =
                    settings.cacheDir() != null || settings.lifetime().startOffline();
            if (mayStart && error instanceof QuorateException known && known.failure.isOutage()) {
                core.reach.interrupt(known.failure);
            } else {
                core.shutdown.run();
                throw error;
            }
        }
        if (settings.lifetime().closeAtExit()) {
            core.shutdown.runAtExit();
        }
        return new Quorate(core);
    }

    /** Returns the present state, without a call. A client without calls and open objects notices no outage. */
    public State state() {
        return core.reach.state();
    }

    /** Calls the listener with the present state, and with each later one. */
    public void onState(Consumer<? super State> listener) {
        core.reach.listeners.add(listener);
    }

    /** Reads one key. */
    public Optional<KeyValue> get(String key) {
        return Reads.found(Reads.get(core, key).await());
    }

    /** Like {@link #get}, without blocking. */
    public CompletableFuture<Optional<KeyValue>> getAsync(String key) {
        return Reads.get(core, key).async(Reads::found);
    }

    /** Reads all keys that start with the prefix, in byte order and at one revision. */
    public List<KeyValue> range(String prefix) {
        return Reads.range(core, prefix);
    }

    /** Lists the direct children of a path, or of {@code /}, in byte order and at one revision. */
    public List<Child> list(String path) {
        return Reads.list(core, path);
    }

    /**
     * Creates a lease, and renews it until it is closed. After any failure it is safe to call this again, because an
     * unused lease expires.
     *
     * @param ttl how long the lease outlives a dead program, at least 500 ms
     */
    public Lease lease(Duration ttl) {
        return new Lease(core, ttl);
    }

    /** Prepares a watch of a key or a path. {@link WatchBuilder#open} starts it. */
    public WatchBuilder watch(String key) {
        return new WatchBuilder(core, WatchCreate.newBuilder().setKey(Arguments.utf8(key)));
    }

    /** Loads a path and all paths below it, and keeps the copy up to date. */
    public Cache cache(String path) {
        return new Cache(core, path, new Copy(core, "cache", Arguments.utf8(path)), Cache.Role.ALL_KEYS);
    }

    /** Like {@link #cache}, but with the keys that {@link #config} sees: none of a lock, an election or a job. */
    public Cache configurationCache(String path) {
        var copy = new Copy(core, "configuration-cache", Arguments.utf8(path));
        return new Cache(core, path, copy, Cache.Role.CONFIGURATION);
    }

    /**
     * Follows a key or a subtree as a value of the caller's type. An invalid change keeps the last valid value.
     *
     * @throws QuorateException of the kind {@code FIX_REQUEST} if the keys are invalid, and there is no valid copy from
     *     this cluster
     */
    public <T> Config<T> config(String path, Config.Parser<T> parser) {
        return config(path, core.settings.reader(), parser);
    }

    /** Like {@link #config(String, Config.Parser)}, with a name of 1 to 128 bytes that replaces {@link ClientBuilder#reader}. */
    public <T> Config<T> config(String path, String reader, Config.Parser<T> parser) {
        return new Config<>(core, path, reader, parser);
    }

    /**
     * Prepares a job that runs once in the cluster. It needs the lock {@code name} and the key {@code name.slot}. It also
     * writes {@code name.last-run}, if it has the right.
     */
    public JobBuilder job(String name) {
        return new JobBuilder(this, name, lock(name), Arguments.FOREVER.toMillis(), false);
    }

    /** Prepares a lock. {@link LockBuilder#acquire} takes it. The name must not be below another lock's name. */
    public LockBuilder lock(String name) {
        return new LockBuilder(core, name);
    }

    /** Returns an election, in which the caller can campaign or look for the leader. */
    public Election election(String name) {
        return new Election(core, Arguments.utf8(name), Claim.TTL_DEFAULT_MS, Claim.UNLIMITED);
    }

    /** Prepares a registration with checks, a health function or a drain. {@link RegistrationBuilder#register} makes it. */
    public RegistrationBuilder registration(Instance instance) {
        return new RegistrationBuilder(core, instance);
    }

    /** Like {@link RegistrationBuilder#register}, with the default options. */
    public Registration register(Instance instance) {
        return registration(instance).register();
    }

    /** Like {@link #register(Instance)}, with another {@link RegistrationBuilder#ttl}. */
    public Registration register(Instance instance, Duration ttl) {
        return registration(instance).ttl(ttl).register();
    }

    /** Like {@link RegistrationBuilder#registerInBackground}, with the default options. */
    public Registration registerInBackground(Instance instance) {
        return registration(instance).registerInBackground();
    }

    /** Like {@link #registerInBackground(Instance)}, with another {@link RegistrationBuilder#ttl}. */
    public Registration registerInBackground(Instance instance, Duration ttl) {
        return registration(instance).ttl(ttl).registerInBackground();
    }

    /** Lists the names of all services, in order. */
    public List<String> services() {
        return Reads.services(core);
    }

    /** Loads the healthy instances of a service, and keeps the set up to date. */
    public Service service(String name) {
        return service(ServiceQuery.of(name));
    }

    /** Like {@link #service(String)}, with filters or a preferred zone. */
    public Service service(ServiceQuery query) {
        return new Service(core, query);
    }

    /**
     * Returns the provider for gRPC targets such as {@code quorate:///orders?tag=v2&zone=east}. Their channels call the
     * healthy instances by weight. {@link #close} removes the provider from the default registry.
     * The application brings its own gRPC.
     *
     * <pre>{@code
     * NameResolverRegistry.getDefaultRegistry().register(q.nameResolver());
     * }</pre>
     *
     * @param <P> {@code io.grpc.NameResolverProvider}. If the signature named it, mocks and Spring would need gRPC too
     */
    @SuppressWarnings({"unchecked", "TypeParameterUnusedInFormals"})
    public synchronized <P> P nameResolver() {
        if (resolver == null) {
            resolver = ResolverProvider.create(core);
        }
        return (P) resolver;
    }

    /**
     * Deregisters, waits for the longest drain, stops jobs and waits, and signals the holders of locks. It then waits
     * up to {@link ClientBuilder#shutdownWait} for other threads to close their guards, and ends everything else. A lock
     * whose thread still works is not released, and ends by its TTL. An outage adds a few seconds.
     */
    @Override
    public void close() {
        core.shutdown.run();
    }
}
