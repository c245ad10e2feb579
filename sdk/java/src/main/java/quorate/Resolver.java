package quorate;

import io.grpc.EquivalentAddressGroup;
import io.grpc.NameResolver;
import io.grpc.Status;
import java.net.InetSocketAddress;
import java.util.List;
import java.util.Map;

/**
 * Feeds the live set of a service to one gRPC channel. Its state belongs to the channel's synchronization context.
 * Everything that blocks runs on a callback thread, one task at a time.
 */
final class Resolver extends NameResolver {
    private final Core core;
    private final ServiceQuery query;
    private final Args args;
    private Listener2 listener;
    private Service service;
    private boolean busy;
    private boolean outdated;
    private boolean shutDown;

    Resolver(Core core, ServiceQuery query, Args args) {
        this.core = core;
        this.query = query;
        this.args = args;
    }

    @Override
    public String getServiceAuthority() {
        return query.request.getService();
    }

    @Override
    public void start(Listener2 channel) {
        listener = channel;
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
        if (service != null) {
            service.close();
        }
    }

    private void resolve(Service known) {
        Service live;
        try {
            live = known == null ? new Service(core, query) : known;
        } catch (QuorateException error) {
            finish(
                    null,
                    () -> listener.onError(Status.UNAVAILABLE
                            .withDescription(error.getMessage())
                            .withCause(error)));
            return;
        }
        if (known == null) {
            live.onChange(instances -> args.getSynchronizationContext().execute(this::refresh));
        }
        List<EquivalentAddressGroup> addresses = live.instances().stream()
                .map(instance -> new InetSocketAddress(instance.address(), instance.port()))
                .filter(address -> !address.isUnresolved())
                .distinct()
                .map(EquivalentAddressGroup::new)
                .toList();
        finish(live, () -> publish(addresses));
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
    private void publish(List<EquivalentAddressGroup> addresses) {
        // round_robin refuses an empty list, and would go on calling the last instance. Another policy drops its
        // connections.
        String policy = addresses.isEmpty() ? "pick_first" : "round_robin";
        var config = Map.of("loadBalancingConfig", List.of(Map.of(policy, Map.of())));
        listener.onResult(ResolutionResult.newBuilder()
                .setAddresses(addresses)
                .setServiceConfig(args.getServiceConfigParser().parseServiceConfig(config))
                .build());
    }
}
