package quorate;

import io.grpc.Attributes;
import io.grpc.EquivalentAddressGroup;
import io.grpc.NameResolver;
import io.grpc.Status;
import java.net.InetSocketAddress;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicReference;

/**
 * Feeds the live set of a service to one gRPC channel. Its state belongs to the channel's synchronization context.
 * Everything that blocks runs on a callback thread, one task at a time.
 *
 * <p>gRPC replaces the resolver of an idle channel. The new one uses the channel's last instances until the cluster answers.
 */
final class Resolver extends NameResolver {
    /** The last instances may be hours old, so the cluster gets this time to name the present ones. */
    private static final long PATIENCE_MS = 500;

    /** gRPC repeats only a resolution that has failed, so the resolver itself loads again after this pause. */
    private static final long RETRY_MS = 1000;

    private final Core core;
    private final ServiceQuery query;
    private final Args args;
    private final AtomicReference<List<Instance>> lastKnown;
    private Future<?> timer;
    private Listener2 listener;
    private Service service;
    private boolean busy;
    private boolean outdated;
    private boolean shutDown;

    Resolver(Core core, ServiceQuery query, Args args, AtomicReference<List<Instance>> lastKnown) {
        this.core = core;
        this.query = query;
        this.args = args;
        this.lastKnown = lastKnown;
    }

    @Override
    public String getServiceAuthority() {
        return query.request.getService();
    }

    @Override
    public void start(Listener2 channel) {
        listener = channel;
        if (!lastKnown.get().isEmpty()) {
            setTimer(core.reach.outage() == null ? PATIENCE_MS : 0, () -> core.loop.callback(this::useLastKnown));
        }
        refresh();
    }

    /** gRPC calls this after a failure, with a back-off. Host names may have new addresses then. */
    @Override
    public void refresh() {
        outdated = busy;
        if (!busy && !shutDown) {
            busy = true;
            Service known = service;
            core.loop.callback(() -> resolve(known));
        }
    }

    @Override
    public void shutdown() {
        shutDown = true;
        cancelTimer();
        if (service != null) {
            service.close();
        }
    }

    private void setTimer(long delayMs, Runnable task) {
        cancelTimer();
        timer = core.loop.after(delayMs, task);
    }

    private void cancelTimer() {
        if (timer != null) {
            timer.cancel(false);
        }
    }

    private void refreshSoon() {
        args.getSynchronizationContext().execute(this::refresh);
    }

    private void useLastKnown() {
        Map<EquivalentAddressGroup, Long> addresses = addressesOf(lastKnown.get());
        args.getSynchronizationContext().execute(() -> {
            if (service == null && !shutDown) {
                publish(addresses);
            }
        });
    }

    private void resolve(Service known) {
        Service live;
        try {
            live = known == null ? new Service(core, query) : known;
        } catch (QuorateException error) {
            failed(error);
            return;
        }
        if (known == null) {
            live.onChange(instances -> refreshSoon());
        }
        List<Instance> instances = live.instances();
        Map<EquivalentAddressGroup, Long> addresses = addressesOf(instances);
        finish(live, () -> {
            lastKnown.set(instances);
            publish(addresses);
        });
    }

    private void failed(QuorateException error) {
        Map<EquivalentAddressGroup, Long> addresses = addressesOf(lastKnown.get());
        finish(null, () -> {
            if (addresses.isEmpty()) {
                listener.onError(
                        Status.UNAVAILABLE.withDescription(error.getMessage()).withCause(error));
            } else {
                publish(addresses);
                setTimer(RETRY_MS, () -> core.loop.callback(this::refreshSoon));
            }
        });
    }

    /** Returns the weight of each address. Instances at one address add their weights. */
    private static Map<EquivalentAddressGroup, Long> addressesOf(List<Instance> instances) {
        Map<EquivalentAddressGroup, Long> weights = new LinkedHashMap<>();
        for (Instance instance : instances) {
            var address = new InetSocketAddress(instance.address(), instance.port());
            if (!address.isUnresolved()) {
                weights.merge(new EquivalentAddressGroup(address), (long) instance.weight(), Long::sum);
            }
        }
        return weights;
    }

    private void finish(Service live, Runnable report) {
        args.getSynchronizationContext().execute(() -> {
            busy = false;
            service = live;
            if (shutDown) {
                shutdown();
                return;
            }
            report.run();
            if (outdated) {
                refresh();
            }
        });
    }

    @SuppressWarnings("deprecation") // The application's gRPC may be older than the replacements.
    private void publish(Map<EquivalentAddressGroup, Long> addresses) {
        var config = Map.of("loadBalancingConfig", List.of(Map.of(WeightedPolicy.NAME, Map.of())));
        listener.onResult(ResolutionResult.newBuilder()
                .setAddresses(List.copyOf(addresses.keySet()))
                .setAttributes(Attributes.newBuilder()
                        .set(WeightedPolicy.WEIGHTS, addresses)
                        .build())
                .setServiceConfig(args.getServiceConfigParser().parseServiceConfig(config))
                .build());
    }
}
