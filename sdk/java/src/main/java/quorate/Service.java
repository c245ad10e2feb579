package quorate;

import java.io.IOException;
import java.util.List;
import java.util.NavigableMap;
import java.util.Optional;
import java.util.Set;
import java.util.TreeMap;
import java.util.concurrent.CompletableFuture;
import java.util.function.Consumer;
import quorate.internal.v1.DiscoveryGrpc;
import quorate.internal.v1.Header;
import quorate.internal.v1.WatchServiceRequest;
import quorate.internal.v1.WatchServiceResponse;

/** The live set of a service's healthy instances. While no member answers, it keeps the last set. */
public final class Service implements AutoCloseable {
    /**
     * One try of a request, with any transport.
     *
     * @param <R> the type of the answer
     */
    @FunctionalInterface
    public interface Attempt<R> {
        /** Sends the request to this instance. It should give up connecting after 1 s. */
        R send(Instance instance) throws IOException, InterruptedException;

        /** Returns true if the answer says that the instance cannot serve. */
        default boolean isFailure(R answer) {
            return false;
        }

        /** Frees a failed answer before the next try. */
        default void discard(R answer) throws IOException {}

        /** Returns true if the instance cannot have received the request. The default knows the JDK's exceptions. */
        default boolean isUnsent(IOException error) {
            return Balancer.isUnsent(error);
        }
    }

    private static final Set<String> IDEMPOTENT = Set.of("GET", "HEAD", "OPTIONS", "TRACE", "PUT", "DELETE");

    final Balancer balancer;
    private final Staleness staleness;
    private final Copy copy;
    private final ServiceQuery query;
    private final Follower follower;
    private final Listeners<List<Instance>> listeners;
    private final CompletableFuture<Void> loaded = new CompletableFuture<>();
    private volatile boolean closed;

    Service(Core core, ServiceQuery query) {
        this.query = query;
        listeners = new Listeners<>(core.loop, this::instances, true);
        follower = new Follower(core);
        balancer = new Balancer(name(), query.preferredZone, Loop::nowMs);
        staleness = new Staleness(core, "the service " + name());
        copy = new Copy(core, "service", query.request.toByteString());
        WatchServiceResponse stored = copy.read(WatchServiceResponse.parser());
        core.load(
                follower,
                follower::start,
                loaded,
                follower::lastFailure,
                stored == null ? null : why -> openCopy(stored, why));
        copy.flush();
    }

    private boolean openCopy(WatchServiceResponse stored, Failure why) {
        if (copy.isForeign(stored.getHeader(), follower.core.clusterId, "the service " + name())) {
            return false;
        }
        staleness.begin(why);
        balancer.replace(stored.getChangedList().stream().map(Instance::new).toList());
        loaded.complete(null);
        return true;
    }

    /** Returns true for the HTTP methods that are safe to repeat. */
    public static boolean isIdempotent(String httpMethod) {
        return IDEMPOTENT.contains(httpMethod);
    }

    /** Returns true for the HTTP statuses that count as a failure of the instance: 502, 503 and 504. */
    public static boolean isUnavailable(int httpStatus) {
        return httpStatus >= 502 && httpStatus <= 504;
    }

    /** Returns the name of the service. */
    public String name() {
        return query.request.getService();
    }

    /** Returns the instances in the order of their ids, without a call. */
    public List<Instance> instances() {
        return balancer.all();
    }

    /**
     * Draws an instance by weight, without a call. It avoids instances that rest, that have expired, or that are outside
     * the preferred zone, in this order.
     *
     * @throws QuorateException with {@link Reason#INSTANCE_NOT_FOUND} if there is no instance
     */
    public Instance pick() {
        return balancer.pick();
    }

    /** Lets the instance rest. After the rest, {@link #pick} gives it one trial each 30 s until a result is reported. */
    public void reportFailure(Instance instance) {
        balancer.report(instance, false);
    }

    /** Ends the rest of the instance. */
    public void reportSuccess(Instance instance) {
        balancer.report(instance, true);
    }

    /**
     * Sends a request to an instance, and records the result. After a failure to connect, it tries each other instance.
     * After other failures, a repeatable request tries up to four instances, within the service's budget of retries.
     *
     * @param repeatable whether the request is idempotent, and its body can be sent again
     * @return the last answer, which may be a failure
     * @throws IOException the error of the last try
     * @throws QuorateException with {@link Reason#INSTANCE_NOT_FOUND} if there is no instance
     */
    public <R> R call(boolean repeatable, Attempt<R> attempt) throws IOException, InterruptedException {
        try (Balancer.Route route = balancer.route(repeatable)) {
            while (true) {
                R answer;
                try {
                    answer = attempt.send(route.instance());
                } catch (IOException error) {
                    if (!Thread.currentThread().isInterrupted() && route.failed(attempt.isUnsent(error), error)) {
                        continue;
                    }
                    throw error;
                }
                if (!route.answered(attempt.isFailure(answer))) {
                    return answer;
                }
                attempt.discard(answer);
            }
        }
    }

    /** Returns true while the state may be out of date, because of an outage or a refusal. */
    public boolean isStale() {
        return staleness.cause().isPresent();
    }

    /** Returns the cause of {@link #isStale}. */
    public Optional<QuorateException> staleCause() {
        return staleness.cause().map(why -> why.exception());
    }

    /** Returns false while the set may be out of date, because no member answers or the set is closed. */
    public boolean isFollowing() {
        return !isStale() && !closed;
    }

    /** Calls the listener with the present set, and again after changes. A slow listener skips to the newest set. */
    public void onChange(Consumer<? super List<Instance>> listener) {
        listeners.add(listener);
    }

    /** Stops following the service. The last set stays readable. */
    @Override
    public void close() {
        follower.shutDown();
    }

    private final class Follower extends MemberStream<WatchServiceRequest, WatchServiceResponse>
            implements Core.Resource {
        private final NavigableMap<String, Instance> byId = new TreeMap<>();
        private Header seen = Header.getDefaultInstance();
        private boolean answered;

        Follower(Core core) {
            super(core, DiscoveryGrpc.getWatchMethod(), PAUSE_MAX_DEFAULT_MS);
        }

        @Override
        void opened(Connection connection) {
            answered = false;
            send(query.request.toBuilder()
                    .setAfterRevision(seen.getRevision())
                    .setClusterId(seen.getClusterId())
                    .build());
        }

        @Override
        void received(WatchServiceResponse answer) {
            if (answer.getSnapshot()) {
                byId.clear();
            }
            answer.getRemovedList().forEach(byId::remove);
            answer.getChangedList().forEach(instance -> byId.put(instance.getId(), new Instance(instance)));
            if (!answer.getProtected()) {
                byId.values().removeIf(Instance::isExpired);
            }
            List<Instance> all = List.copyOf(byId.values());
            // After a reconnect all services answer at once, and each write or listener would take a thread.
            boolean isNew = seen.getClusterId() != answer.getHeader().getClusterId() || !all.equals(instances());
            seen = answer.getHeader();
            if (isNew) {
                copy.store(() -> WatchServiceResponse.newBuilder()
                        .setHeader(answer.getHeader())
                        .addAllChanged(all.stream().map(each -> each.wire).toList())
                        .build());
            }
            balancer.replace(all);
            staleness.end();
            // Only the first answer of a call is linearizable.
            if (!answered) {
                answered = true;
                core.reach.sawQuorum();
            }
            if (isNew) {
                listeners.changed();
            }
            loaded.complete(null);
        }

        @Override
        void broke(Failure failure) {
            // A loaded set keeps trying, because an operator may restore the right or the certificate.
            if (loaded.isDone()) {
                staleness.begin(failure);
            } else if (endsStream(failure, false)) {
                loaded.completeExceptionally(failure.thrown());
            }
        }

        @Override
        public boolean servesHolders() {
            return true;
        }

        @Override
        public void shutDown() {
            closed = true;
            listeners.clear();
            loaded.completeExceptionally(Failure.CLOSED.thrown());
            core.forget(this);
            core.loop.run(this::stop);
            copy.flush();
        }
    }
}
