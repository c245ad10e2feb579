import com.google.gson.Gson;
import com.google.gson.GsonBuilder;
import com.google.gson.JsonParser;
import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.nio.charset.StandardCharsets;
import java.security.Security;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ConcurrentSkipListMap;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.Consumer;
import java.util.function.Function;
import java.util.stream.Stream;
import quorate.Cache;
import quorate.Changes;
import quorate.Child;
import quorate.ClientBuilder;
import quorate.Compare;
import quorate.Config;
import quorate.Delete;
import quorate.Election;
import quorate.Guard;
import quorate.Health;
import quorate.Instance;
import quorate.JobBuilder;
import quorate.Leadership;
import quorate.Lease;
import quorate.LockBuilder;
import quorate.Op;
import quorate.Put;
import quorate.Quorate;
import quorate.QuorateException;
import quorate.SealedText;
import quorate.Service;
import quorate.ServiceHttp;
import quorate.ServiceQuery;
import quorate.TestMember;
import quorate.Tree;
import quorate.Txn;
import quorate.Watch;
import quorate.WatchBuilder;
import quorate.WriteId;
import quorate.Writes;

/** Maps the protocol of sdk/conformance/README.md to the library's public API. */
public final class Adapter {
    private static final Gson GSON = new GsonBuilder().serializeNulls().create();

    /** An answer with a handle. Its events begin after the answer is written. */
    record Opened(AutoCloseable handle, Json answer, Consumer<Consumer<Json>> events) {}

    private record Sized(String name, long size, String secret, SealedText sealed) {}

    private final Handles handles = new Handles();

    /** A future for each running request. Its cancel ends the wait for a lock, even before that has begun. */
    private final Map<Long, CompletableFuture<?>> waits = new ConcurrentHashMap<>();

    private final Map<Long, WriteId> failedWrites = new ConcurrentSkipListMap<>();
    private final Map<Service, HttpClient> httpClients = new ConcurrentHashMap<>();
    private final Set<Consumer<Quorate.State>> stateListeners = ConcurrentHashMap.newKeySet();
    private HttpClient baseHttp;
    private volatile Quorate q;

    public static void main(String[] arguments) throws IOException {
        // The JVM would keep the addresses of a name for 30 s.
        Security.setProperty("networkaddress.cache.ttl", "1");
        var adapter = new Adapter();
        ExecutorService workers = Executors.newCachedThreadPool();
        var input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            var request = new Request(JsonParser.parseString(line).getAsJsonObject());
            adapter.waits.put(request.number("id"), new CompletableFuture<>());
            workers.execute(() -> adapter.serve(request));
        }
        for (AutoCloseable handle : adapter.handles.all()) {
            if (handle instanceof Background job) {
                job.finishAll();
            }
        }
        if (adapter.q != null) {
            adapter.q.close();
        }
        workers.shutdown();
    }

    private static void write(Json message) {
        byte[] line = (GSON.toJson(message.fields) + "\n").getBytes(StandardCharsets.UTF_8);
        System.out.write(line, 0, line.length);
        System.out.flush();
    }

    private void serve(Request request) {
        long id = request.number("id");
        try {
            Object result = request.has("traceparent")
                    ? Spans.under(request.text("traceparent"), () -> run(request))
                    : run(request);
            if (result instanceof Opened opened) {
                long handle = handles.add(opened.handle());
                write(opened.answer().with("id", id).with("handle", handle));
                opened.events().accept(event -> {
                    handles.saw(handle, event);
                    write(event.with("handle", handle));
                });
            } else {
                write(((Json) result).with("id", id));
            }
        } catch (CancellationException cancelled) {
            write(Json.of("id", id).with("cancelled", true));
        } catch (Exception thrown) {
            if (unwrap(thrown) instanceof QuorateException error) {
                error.writeId().ifPresent(writeId -> failedWrites.put(id, writeId));
            }
            write(Json.error(unwrap(thrown)).with("id", id));
        } finally {
            waits.remove(id);
        }
    }

    static Throwable unwrap(Throwable error) {
        return error instanceof CompletionException ? error.getCause() : error;
    }

    private Object run(Request r) throws Exception {
        return switch (r.text("op")) {
            case "connect" -> {
                if (r.isTrue("traced")) {
                    Spans.install();
                }
                ClientBuilder builder = Quorate.builder();
                r.millis("shutdown_wait_ms").ifPresent(builder::shutdownWait);
                q = r.millis("timeout_ms").map(builder::timeout).orElse(builder).connect();
                q.onState(state -> stateListeners.forEach(listener -> listener.accept(state)));
                yield new Json();
            }
            case "disconnect" -> disconnect();
            case "usage" -> usage();
            case "state" -> Json.of("state", Json.name(q.state()));
            case "states" -> states();
            case "services" -> Json.of("names", q.services());
            case "config" -> {
                Config.Parser<Sized> parser = fields -> new Sized(
                        fields.text("name"),
                        fields.number("size"),
                        fields.text("secret", null),
                        fields.has("sealed") ? fields.sealedText("sealed") : null);
                yield config(
                        r.has("reader")
                                ? q.config(r.text("path"), r.text("reader"), parser)
                                : q.config(r.text("path"), parser));
            }
            case "once" -> new Background().once(job(r), r);
            case "every" -> new Background().every(job(r), r);
            case "lead" -> new Background().lead(election(r), r);
            case "test_server" -> {
                var member = TestMember.start();
                yield new Opened(member, Json.of("endpoint", member.endpoint()), events -> {});
            }
            case "get" -> Json.of("kv", Json.kv(q.get(r.text("key"))));
            case "put" -> new Json().withLong("revision", writes(r).put(put(r)).revision());
            case "delete" -> Json.of("deleted", writes(r).delete(delete(r)).deleted());
            case "range" -> Json.of("kvs", Json.kvs(q.range(r.text("prefix"))));
            case "list" ->
                Json.of(
                        "names",
                        q.list(r.text("path")).stream().map(Child::name).toList());
            case "txn" -> txn(r);
            case "lease" -> {
                Lease lease = q.lease(r.millis("ttl_ms").orElseThrow());
                yield new Opened(lease, new Json().withLong("lease_id", lease.id()), lossEvent(lease.lost()));
            }
            case "lock" -> held(r, lock(r).acquireAsync());
            case "campaign" -> held(r, election(r).campaignAsync(r.bytes("value")));
            case "leader" -> Json.leader(election(r).leader());
            case "observe" ->
                watched(election(r).observe(), leader -> Json.leader(leader).with("event", "leader"));
            case "watch" -> watch(r);
            case "cache" -> cache(q.cache(r.text("path")));
            case "register" -> Registered.open(q, r);
            case "spans" -> Spans.ended();
            case "service" -> {
                var query = ServiceQuery.of(r.text("service")).tagged(r.texts("tags"));
                yield new Opened(
                        q.service(
                                r.optional("prefer_zone").map(query::preferZone).orElse(query)),
                        new Json(),
                        events -> {});
            }
            case "cancel" -> {
                Optional.ofNullable(waits.get(r.number("call"))).ifPresent(wait -> wait.cancel(false));
                yield new Json();
            }
            default -> runOnHandle(r, handles.get(r.number("handle")));
        };
    }

    private Json disconnect() {
        q.close();
        stateListeners.clear();
        Stream<String> threads = Thread.getAllStackTraces().keySet().stream().map(Thread::getName);
        return Json.of(
                "leftovers", threads.filter(name -> name.startsWith("quorate")).toList());
    }

    private Json usage() throws ReflectiveOperationException {
        handles.forgetEnded();
        failedWrites.clear();
        return Usage.of(q);
    }

    private Json runOnHandle(Request r, AutoCloseable handle) throws Exception {
        switch (r.text("op")) {
            case "close" -> {
                handles.end(r.number("handle"));
                httpClients.keySet().removeIf(handle::equals);
                handle.close();
            }
            case "check" -> {
                if (handle instanceof Lease lease) {
                    lease.check();
                } else {
                    ((Guard) handle).check();
                }
            }
            case "finish" -> ((Background) handle).finish(r.isTrue("fail"));
            case "write" -> ((Background) handle).write(q, r);
            case "report_failure" -> {
                var service = (Service) handle;
                service.instances().stream()
                        .filter(each -> each.id().equals(r.text("instance")))
                        .forEach(service::reportFailure);
            }
            case "http" -> {
                return http((Service) handle, r);
            }
            case "value" -> {
                var config = (Config<?>) handle;
                return sized((Sized) config.get())
                        .with("stale", config.isStale())
                        .with("candidate", config.isCandidate());
            }
            case "proclaim" -> ((Leadership) handle).proclaim(r.bytes("value"));
            case "report" -> ((Registered) handle).registration.report(r.constant("health", Health.class));
            case "set_health" -> ((Registered) handle).setHealth(r.text("health"));
            case "snapshot" -> {
                Tree tree = r.has("min_revision")
                        ? ((Cache) handle).awaitRevision(r.number("min_revision"))
                        : ((Cache) handle).snapshot();
                return Json.of("kvs", Json.kvs(tree.all()))
                        .with("stale", ((Cache) handle).isStale())
                        .withLong("revision", tree.revision());
            }
            case "instances" -> {
                boolean following = ((Service) handle).isFollowing();
                return Json.of(
                                "ids",
                                ((Service) handle)
                                        .instances().stream().map(Instance::id).toList())
                        .with("following", following);
            }
            case "pick" -> {
                return Json.of(
                        "ids",
                        Stream.generate(((Service) handle)::pick)
                                .limit(r.number("count"))
                                .map(Instance::id)
                                .toList());
            }
            default -> throw new IllegalArgumentException("unknown op " + r.text("op"));
        }
        return new Json();
    }

    private synchronized HttpClient baseHttp() {
        if (baseHttp == null) {
            baseHttp = HttpClient.newHttpClient();
        }
        return baseHttp;
    }

    private Json http(Service service, Request r) throws IOException, InterruptedException {
        HttpClient client = httpClients.computeIfAbsent(service, each -> ServiceHttp.client(baseHttp(), each));
        var body = r.optional("body")
                .map(HttpRequest.BodyPublishers::ofString)
                .orElse(HttpRequest.BodyPublishers.noBody());
        var request = HttpRequest.newBuilder(URI.create("http://" + service.name() + r.text("path")))
                .method(r.text("method"), body);
        var answer = client.send(request.build(), HttpResponse.BodyHandlers.ofString());
        return Json.of("status", answer.statusCode()).with("body", answer.body());
    }

    private Opened states() {
        var last = new AtomicReference<>(q.state());
        var events = new CompletableFuture<Consumer<Json>>();
        Consumer<Quorate.State> listener = state -> {
            if (last.getAndSet(state) != state) {
                events.join().accept(Json.of("event", "state").with("state", Json.name(state)));
            }
        };
        stateListeners.add(listener);
        return new Opened(() -> stateListeners.remove(listener), new Json(), events::complete);
    }

    private static Json sized(Sized value) {
        return Json.of("name", value.name())
                .with("size", value.size())
                .with("secret", value.secret())
                .with("sealed", value.sealed() == null ? null : value.sealed().text());
    }

    private static Opened config(Config<Sized> config) {
        return new Opened(config, new Json(), events -> {
            config.onChange(change -> events.accept(sized(change.value())
                    .with("event", "changed")
                    .with("keys", change.keys())
                    .withLong("revision", change.revision())));
            config.onInvalid(
                    invalid -> events.accept(Json.of("event", "invalid").with("keys", invalid.keys())));
        });
    }

    private JobBuilder job(Request r) {
        JobBuilder job = q.job(r.text("name"));
        job = r.millis("ttl_ms").map(job::ttl).orElse(job);
        return r.optional("record").orElse("").equals("after") ? job.recordAfter() : job;
    }

    private Writes writes(Request r) {
        return r.has("guard") ? (Guard) handles.get(r.number("guard")) : q;
    }

    private Put put(Request r) {
        Put put = Put.of(r.text("key"), r.bytes("value"));
        put = r.millis("ttl_ms").map(put::ttl).orElse(put);
        put = r.has("lease") ? put.lease((Lease) handles.get(r.number("lease"))) : put;
        put = r.has("repeat") ? put.repeat(failedWrites.get(r.number("repeat"))) : put;
        return switch (r.optional("expect").orElse("")) {
            case "" -> put;
            case "absent" -> put.ifAbsent();
            case "present" -> put.ifPresent();
            default -> put.ifModRevision(r.number("expect"));
        };
    }

    private static Delete delete(Request r) {
        return r.isTrue("subtree") ? Delete.subtree(r.text("key")) : Delete.key(r.text("key"));
    }

    private Json txn(Request r) {
        Txn txn = Txn.when(r.objects("compares").map(Adapter::compare).toArray(Compare[]::new))
                .then(r.objects("then").map(this::operation).toArray(Op[]::new))
                .otherwise(r.objects("otherwise").map(this::operation).toArray(Op[]::new));
        Txn.Result result = writes(r).txn(txn);
        return Json.of("succeeded", result.succeeded())
                .withLong("revision", result.revision())
                .with("replayed", result.replayed())
                .with("kvs", result.reads().stream().map(Json::kv).toList());
    }

    private Op operation(Request r) {
        return switch (r.text("op")) {
            case "get" -> Op.get(r.text("key"));
            case "put" -> put(r);
            default -> delete(r);
        };
    }

    private static Compare compare(Request r) {
        var relation =
                switch (r.text("relation")) {
                    case "=" -> Compare.Relation.EQUAL;
                    case "!=" -> Compare.Relation.NOT_EQUAL;
                    case ">" -> Compare.Relation.GREATER;
                    default -> Compare.Relation.LESS;
                };
        return switch (r.text("target")) {
            case "value" -> Compare.value(r.text("key"), relation, r.bytes("operand"));
            case "version" -> Compare.version(r.text("key"), relation, r.number("operand"));
            case "create_revision" -> Compare.createRevision(r.text("key"), relation, r.number("operand"));
            default -> Compare.modRevision(r.text("key"), relation, r.number("operand"));
        };
    }

    private LockBuilder lock(Request r) {
        LockBuilder lock = q.lock(r.text("name"));
        lock = r.millis("ttl_ms").map(lock::ttl).orElse(lock);
        lock = r.millis("wait_ms").map(lock::waitFor).orElse(lock);
        lock = r.millis("lock_delay_ms").map(lock::lockDelay).orElse(lock);
        lock = r.optional("owner").map(lock::owner).orElse(lock);
        lock = r.isTrue("reentrant") ? lock.reentrant(r.optional("owner").orElse("")) : lock;
        return switch (r.optional("mode").orElse("exclusive")) {
            case "shared" -> lock.shared();
            case "permit" -> lock.permits((int) r.number("permits"));
            default -> lock;
        };
    }

    private Election election(Request r) {
        Election election = q.election(r.text("name"));
        election = r.millis("ttl_ms").map(election::ttl).orElse(election);
        return r.millis("wait_ms").map(election::waitFor).orElse(election);
    }

    private Opened held(Request r, CompletableFuture<? extends Guard> wait) {
        var unused = waits.get(r.number("id")).whenComplete((value, cancelled) -> wait.cancel(false));
        Guard guard = wait.join();
        return new Opened(guard, Json.of("key", guard.key()).withLong("token", guard.token()), lossEvent(guard.lost()));
    }

    private static Consumer<Consumer<Json>> lossEvent(CompletableFuture<?> lost) {
        return events -> {
            var unused = lost.thenRun(() -> events.accept(Json.of("event", "lost")));
        };
    }

    static void errorEvent(CompletableFuture<Void> end, Consumer<Json> events) {
        var unused = end.exceptionally(error -> {
            events.accept(Json.error(unwrap(error)).with("event", "error"));
            return null;
        });
    }

    private static <T> Opened watched(Watch<T> watch, Function<T, Json> event) {
        return new Opened(
                watch,
                new Json(),
                events -> errorEvent(watch.forEachAsync(entry -> events.accept(event.apply(entry))), events));
    }

    private Opened watch(Request r) {
        WatchBuilder builder = q.watch(r.text("key"));
        builder = r.has("start_revision") ? builder.from(r.number("start_revision")) : builder;
        builder = switch (r.text("scope")) {
            case "children" -> builder.children();
            case "subtree" -> builder.subtree();
            default -> builder;
        };
        Watch<Changes> watch = builder.open();
        return r.isTrue("unread") ? new Opened(watch, new Json(), events -> {}) : watched(watch, Json::changes);
    }

    private static Opened cache(Cache cache) {
        var generation = new AtomicLong(cache.snapshot().generation());
        return new Opened(cache, new Json(), events -> {
            cache.onChange(tree -> events.accept(Json.of("event", "changed")
                    .withLong("revision", tree.revision())
                    .with("reset", generation.getAndSet(tree.generation()) != tree.generation())));
            errorEvent(cache.ended(), events);
        });
    }
}
