package quorate;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNull;

import io.grpc.Attributes;
import io.grpc.ConnectivityState;
import io.grpc.ConnectivityStateInfo;
import io.grpc.EquivalentAddressGroup;
import io.grpc.LoadBalancer;
import io.grpc.ManagedChannel;
import io.grpc.Status;
import io.grpc.SynchronizationContext;
import java.net.InetSocketAddress;
import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.ScheduledFuture;
import java.util.concurrent.ScheduledThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;

/** Plays the channel of a {@link WeightedPolicy}, and its clock. */
class OpeningTest extends LoadBalancer.Helper {
    private final SynchronizationContext context = new SynchronizationContext((thread, error) -> {
        throw new AssertionError(error);
    });
    private final List<Runnable> timers = new ArrayList<>();
    private final ScheduledExecutorService clock = new ScheduledThreadPoolExecutor(0) {
        @Override
        public ScheduledFuture<?> schedule(Runnable task, long delay, TimeUnit unit) {
            assertEquals(1000, unit.toMillis(delay));
            timers.add(task);
            return super.schedule(() -> {}, 1, TimeUnit.DAYS);
        }
    };
    private final List<Link> links = new ArrayList<>();
    private LoadBalancer.SubchannelPicker picker;

    private static final class Link extends LoadBalancer.Subchannel {
        LoadBalancer.SubchannelStateListener listener;

        @Override
        public void start(LoadBalancer.SubchannelStateListener policy) {
            listener = policy;
        }

        @Override
        public void shutdown() {}

        @Override
        public void requestConnection() {}

        @Override
        public Attributes getAttributes() {
            return Attributes.EMPTY;
        }
    }

    @AfterEach
    void stopClock() {
        clock.shutdownNow();
    }

    @Test
    void callsWaitForAHeavyServerThatAcceptsLate() {
        resolve(1, 99);
        enter(0, ConnectivityState.READY);
        assertNull(picked());
        enter(1, ConnectivityState.READY);
        assertEquals(99, shareOf(1));
        enter(1, ConnectivityState.IDLE);
        assertNull(picked());
    }

    @Test
    void callsWaitOnlyASecondForAServerThatNeverAnswers() {
        resolve(1, 99);
        enter(0, ConnectivityState.READY);
        enter(1, ConnectivityState.CONNECTING);
        assertNull(picked());
        List.copyOf(timers).forEach(Runnable::run);
        assertEquals(100, shareOf(0));
    }

    @Test
    void callsDoNotWaitAfterAFailure() {
        resolve(1, 99);
        enter(0, ConnectivityState.READY);
        links.get(1).listener.onSubchannelState(ConnectivityStateInfo.forTransientFailure(Status.UNAVAILABLE));
        enter(1, ConnectivityState.IDLE);
        enter(1, ConnectivityState.CONNECTING);
        assertEquals(100, shareOf(0));
    }

    @Test
    void equalWeightsNeverWait() {
        resolve(5, 5, 5);
        enter(2, ConnectivityState.READY);
        assertEquals(100, shareOf(2));
    }

    private void resolve(long... weights) {
        Map<EquivalentAddressGroup, Long> all = new LinkedHashMap<>();
        for (long weight : weights) {
            all.put(new EquivalentAddressGroup(InetSocketAddress.createUnresolved("unused", all.size() + 1)), weight);
        }
        new WeightedPolicy.Provider()
                .newLoadBalancer(this)
                .acceptResolvedAddresses(LoadBalancer.ResolvedAddresses.newBuilder()
                        .setAddresses(List.copyOf(all.keySet()))
                        .setAttributes(Attributes.newBuilder()
                                .set(WeightedPolicy.WEIGHTS, all)
                                .build())
                        .build());
    }

    private void enter(int link, ConnectivityState state) {
        links.get(link).listener.onSubchannelState(ConnectivityStateInfo.forNonError(state));
    }

    private LoadBalancer.Subchannel picked() {
        return picker.pickSubchannel(null).getSubchannel();
    }

    private int shareOf(int link) {
        int calls = 0;
        for (int call = 0; call < 100; call++) {
            calls += links.get(link).equals(picked()) ? 1 : 0;
        }
        return calls;
    }

    @Override
    public LoadBalancer.Subchannel createSubchannel(LoadBalancer.CreateSubchannelArgs arguments) {
        links.add(new Link());
        return links.get(links.size() - 1);
    }

    @Override
    public void updateBalancingState(ConnectivityState state, LoadBalancer.SubchannelPicker next) {
        picker = next;
    }

    @Override
    public void refreshNameResolution() {}

    @Override
    public SynchronizationContext getSynchronizationContext() {
        return context;
    }

    @Override
    public ScheduledExecutorService getScheduledExecutorService() {
        return clock;
    }

    @Override
    public String getAuthority() {
        return "orders";
    }

    @Override
    public ManagedChannel createOobChannel(EquivalentAddressGroup address, String authority) {
        throw new UnsupportedOperationException();
    }
}
