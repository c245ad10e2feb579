package quorate;

import java.util.Arrays;
import java.util.List;
import java.util.NavigableMap;
import java.util.TreeMap;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ThreadLocalRandom;
import java.util.function.Consumer;
import quorate.QuorateException.Kind;
import quorate.v1.DiscoveryGrpc;
import quorate.v1.Header;
import quorate.v1.WatchServiceRequest;
import quorate.v1.WatchServiceResponse;

/** The live set of a service's healthy instances. While no member answers, it keeps the last set. */
public final class Service implements AutoCloseable {
    private final ServiceQuery query;
    private final Follower follower;
    private final Listeners<List<Instance>> listeners;
    private final CompletableFuture<Void> loaded = new CompletableFuture<>();
    private volatile Members members = new Members(List.of(), "");
    private volatile boolean following;
    private volatile boolean closed;

    Service(Core core, ServiceQuery query) {
        this.query = query;
        listeners = new Listeners<>(core.loop, this::instances, true);
        follower = new Follower(core);
        core.open(follower, follower::start, loaded, core.timeoutMs(), follower::lastFailure);
    }

    /** Returns the instances in the order of their ids, without a call. */
    public List<Instance> instances() {
        return members.all;
    }

    /**
     * Draws an instance by weight, from the preferred zone if that has a live one. This makes no call.
     *
     * @throws QuorateException with {@link Reason#INSTANCE_NOT_FOUND} if there is no instance
     */
    public Instance pick() {
        Members present = members;
        if (present.all.isEmpty()) {
            String text = "the service " + query.request.getService() + " has no healthy instance that matches";
            throw Failure.local(Kind.RETRY, Reason.INSTANCE_NOT_FOUND, text).exception();
        }
        return present.draw();
    }

    /** Returns false while the set may be out of date, because no member answers or the set is closed. */
    public boolean isFollowing() {
        return following && !closed;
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

    /** One version of the set, prepared for draws. */
    static final class Members {
        final List<Instance> all;
        private final List<Instance> preferred;

        /** The sum of the weights up to and including each preferred instance. */
        private final long[] sums;

        Members(List<Instance> all, String zone) {
            this.all = all;
            List<Instance> near = all.stream()
                    .filter(each -> each.zone().equals(zone) && !each.isExpired())
                    .toList();
            preferred = zone.isEmpty() || near.isEmpty() ? all : near;
            sums = new long[preferred.size()];
            for (int at = 0; at < sums.length; at++) {
                sums[at] = (at == 0 ? 0 : sums[at - 1]) + preferred.get(at).weight();
            }
        }

        Instance draw() {
            int at = Arrays.binarySearch(sums, 1 + ThreadLocalRandom.current().nextLong(sums[sums.length - 1]));
            return preferred.get(at < 0 ? -at - 1 : at);
        }
    }

    private final class Follower extends MemberStream<WatchServiceRequest, WatchServiceResponse>
            implements Core.Resource {
        private final NavigableMap<String, Instance> byId = new TreeMap<>();
        private Header seen = Header.getDefaultInstance();
        private boolean warned;

        Follower(Core core) {
            super(core, DiscoveryGrpc.getWatchMethod(), PAUSE_MAX_DEFAULT_MS);
        }

        @Override
        void opened(Connection connection) {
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
            seen = answer.getHeader();
            members = new Members(List.copyOf(byId.values()), query.preferredZone);
            following = true;
            warned = false;
            listeners.changed();
            loaded.complete(null);
        }

        @Override
        void broke(Failure failure) {
            following = false;
            // A loaded set keeps trying, because an operator may restore the right or the certificate.
            if (endsStream(failure, false) && !loaded.completeExceptionally(failure.thrown()) && !warned) {
                warned = true;
                Loop.LOG.warn(
                        "the instances of {} may be out of date: {}", query.request.getService(), failure.message());
            }
        }

        @Override
        public void shutDown() {
            closed = true;
            listeners.clear();
            loaded.completeExceptionally(Failure.CLOSED.thrown());
            core.forget(this);
            core.loop.run(this::stop);
        }
    }
}
