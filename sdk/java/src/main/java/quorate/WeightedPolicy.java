package quorate;

import static io.grpc.ConnectivityState.CONNECTING;
import static io.grpc.ConnectivityState.IDLE;
import static io.grpc.ConnectivityState.READY;
import static io.grpc.ConnectivityState.TRANSIENT_FAILURE;

import io.grpc.Attributes;
import io.grpc.ConnectivityState;
import io.grpc.ConnectivityStateInfo;
import io.grpc.EquivalentAddressGroup;
import io.grpc.LoadBalancer;
import io.grpc.LoadBalancerProvider;
import io.grpc.Status;
import io.grpc.SynchronizationContext.ScheduledHandle;
import java.util.Arrays;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicLong;

/**
 * The load-balancing policy of a {@code quorate:///} target: the ready connections share the calls by weight. gRPC's own
 * weighted policies need xDS. The state belongs to the channel's synchronization context.
 *
 * <p>Each address has one connection, which stays when a weight changes. Calls wait while a connection that is being opened
 * outweighs all ready ones together. Otherwise a canary that connects first would get all calls.
 */
final class WeightedPolicy extends LoadBalancer {
    static final String NAME = "quorate_weighted";

    /** An attribute of the whole resolution, so that another policy sees no change of an address with its weight. */
    static final Attributes.Key<Map<EquivalentAddressGroup, Long>> WEIGHTS = Attributes.Key.create("quorate.weights");

    /** Calls wait at most this long for one attempt to connect, because its server may never answer. */
    private static final long OPENING_MS = 1000;

    private final Helper helper;

    /** It outlasts the pickers. Its start is random, so that new channels do not call the same instance first. */
    private final AtomicLong position =
            new AtomicLong(ThreadLocalRandom.current().nextLong());

    private Map<EquivalentAddressGroup, Backend> backends = new LinkedHashMap<>();

    private WeightedPolicy(Helper helper) {
        this.helper = helper;
    }

    @Override
    public Status acceptResolvedAddresses(ResolvedAddresses resolved) {
        Map<EquivalentAddressGroup, Long> weights = resolved.getAttributes().get(WEIGHTS);
        Map<EquivalentAddressGroup, Backend> gone = backends;
        backends = new LinkedHashMap<>();
        for (EquivalentAddressGroup address : resolved.getAddresses()) {
            Backend known = gone.remove(address);
            Backend backend = backends.computeIfAbsent(address, key -> known == null ? connect(key) : known);
            // Another resolver gives no weights.
            backend.weight = weights == null ? 1 : weights.getOrDefault(address, 1L);
        }
        Status status = Status.OK;
        if (backends.isEmpty()) {
            status = Status.UNAVAILABLE.withDescription("the service has no healthy instance with a usable address");
            handleNameResolutionError(status);
        } else {
            publish();
        }
        gone.values().forEach(Backend::shutDown);
        return status;
    }

    /** An older gRPC, in which the method above has another result, calls this one. */
    @Override
    @SuppressWarnings("deprecation")
    public void handleResolvedAddresses(ResolvedAddresses resolved) {
        acceptResolvedAddresses(resolved);
    }

    @Override
    public boolean canHandleEmptyAddressListFromNameResolution() {
        return true;
    }

    @Override
    public void handleNameResolutionError(Status error) {
        if (backends.isEmpty()) {
            publish(TRANSIENT_FAILURE, PickResult.withError(error));
        }
    }

    @Override
    public void shutdown() {
        backends.values().forEach(Backend::shutDown);
        backends.clear();
    }

    private Backend connect(EquivalentAddressGroup address) {
        var backend = new Backend(helper.createSubchannel(
                CreateSubchannelArgs.newBuilder().setAddresses(address).build()));
        backend.subchannel.start(change -> {
            if (backends.get(address) == backend) {
                log(address, backend, change);
                changed(backend, change);
            }
        });
        open(backend);
        return backend;
    }

    private void open(Backend backend) {
        backend.endOpening();
        if (backend.failure == null) {
            Runnable giveUp = () -> {
                backend.endOpening();
                publish();
            };
            backend.opening = helper.getSynchronizationContext()
                    .schedule(giveUp, OPENING_MS, TimeUnit.MILLISECONDS, helper.getScheduledExecutorService());
        }
        backend.subchannel.requestConnection();
    }

    private void log(EquivalentAddressGroup address, Backend backend, ConnectivityStateInfo change) {
        String place = address.getAddresses().get(0).toString().replaceFirst("^[^/]*/", "");
        if (change.getState() == TRANSIENT_FAILURE && backend.failure == null) {
            Status status = change.getStatus();
            String cause = status.getCause() == null
                    ? status.getCode().name()
                    : status.getCause().getClass().getSimpleName();
            Log.warn(
                    "stopped calling the instance of %s at %s: no connection (%s)",
                    helper.getAuthority(), place, cause);
        } else if (change.getState() == READY && backend.failure != null) {
            Log.warn("calling the instance of %s at %s again", helper.getAuthority(), place);
        }
    }

    private void changed(Backend backend, ConnectivityStateInfo change) {
        ConnectivityState state = change.getState();
        if (state == IDLE || state == TRANSIENT_FAILURE) {
            // A host name may have a new address.
            helper.refreshNameResolution();
        }
        if (state == IDLE) {
            open(backend);
        } else if (state != CONNECTING) {
            backend.endOpening();
        }
        // A failure lasts until a connection is ready. Otherwise calls would wait for each attempt to connect.
        if (state == READY || state == TRANSIENT_FAILURE || backend.failure == null) {
            backend.ready = state == READY;
            backend.failure = state == TRANSIENT_FAILURE ? change.getStatus() : null;
            publish();
        }
    }

    private void publish() {
        List<Backend> all = List.copyOf(backends.values());
        List<Backend> ready = all.stream().filter(backend -> backend.ready).toList();
        long readyWeight = ready.stream().mapToLong(backend -> backend.weight).sum();
        boolean waits = all.stream().anyMatch(backend -> backend.opening != null && backend.weight > readyWeight);
        if (!ready.isEmpty() && !waits) {
            helper.updateBalancingState(READY, new Picker(ready, position));
        } else if (all.stream().anyMatch(backend -> backend.failure == null)) {
            publish(CONNECTING, PickResult.withNoResult());
        } else {
            publish(TRANSIENT_FAILURE, PickResult.withError(all.get(0).failure));
        }
    }

    private void publish(ConnectivityState state, PickResult result) {
        helper.updateBalancingState(state, new SubchannelPicker() {
            @Override
            public PickResult pickSubchannel(PickSubchannelArgs call) {
                return result;
            }
        });
    }

    private static final class Backend {
        final Subchannel subchannel;
        long weight;
        boolean ready;

        /** Null unless the last attempt to connect has failed. */
        Status failure;

        /** Null unless calls may still wait for this connection. */
        ScheduledHandle opening;

        Backend(Subchannel subchannel) {
            this.subchannel = subchannel;
        }

        void endOpening() {
            if (opening != null) {
                opening.cancel();
                opening = null;
            }
        }

        void shutDown() {
            endOpening();
            subchannel.shutdown();
        }
    }

    /**
     * Gives each connection a range of slots, as long as its weight in lowest terms. Each call advances by a stride that
     * is coprime to the number of slots. So a cycle visits each slot once, and equal weights take turns.
     */
    private static final class Picker extends SubchannelPicker {
        private final List<PickResult> results;

        /** The number of slots up to and including each connection. */
        private final long[] ends;

        private final long stride;
        private final AtomicLong position;

        Picker(List<Backend> ready, AtomicLong position) {
            this.position = position;
            results = ready.stream()
                    .map(backend -> PickResult.withSubchannel(backend.subchannel))
                    .toList();
            long unit = ready.stream().mapToLong(backend -> backend.weight).reduce(0, Picker::gcd);
            ends = new long[ready.size()];
            long slots = 0;
            for (int at = 0; at < ends.length; at++) {
                slots += ready.get(at).weight / unit;
                ends[at] = slots;
            }
            // A stride near the golden ratio spreads the calls of each connection over the cycle.
            long step = slots * 618 / 1000;
            while (gcd(step, slots) != 1) {
                step++;
            }
            stride = step;
        }

        private static long gcd(long a, long b) {
            return b == 0 ? a : gcd(b, a % b);
        }

        @Override
        public PickResult pickSubchannel(PickSubchannelArgs call) {
            long slot = Math.floorMod(position.addAndGet(stride), ends[ends.length - 1]);
            int at = Arrays.binarySearch(ends, slot + 1);
            return results.get(at < 0 ? -at - 1 : at);
        }
    }

    static final class Provider extends LoadBalancerProvider {
        /** gRPC's default. It only decides between providers with one name. */
        private static final int PRIORITY = 5;

        @Override
        public boolean isAvailable() {
            return true;
        }

        @Override
        public int getPriority() {
            return PRIORITY;
        }

        @Override
        public String getPolicyName() {
            return NAME;
        }

        @Override
        public LoadBalancer newLoadBalancer(Helper helper) {
            return new WeightedPolicy(helper);
        }
    }
}
