package quorate;

import io.grpc.LoadBalancerRegistry;
import io.grpc.NameResolver;
import io.grpc.NameResolverProvider;
import io.grpc.NameResolverRegistry;
import io.grpc.SynchronizationContext;
import java.net.URI;
import java.net.URLDecoder;
import java.nio.charset.StandardCharsets;
import java.util.List;
import java.util.Map;
import java.util.WeakHashMap;
import java.util.concurrent.atomic.AtomicReference;

/** Makes {@code quorate:///orders?tag=v2&zone=east} a target of the application's gRPC, which may be absent. */
final class ResolverProvider extends NameResolverProvider implements Core.Resource {
    private static final String SCHEME = "quorate";

    /** Below the 5 of DNS, so that a target without a scheme stays a host name. */
    private static final int PRIORITY = 4;

    // The policy stays registered, because a channel outlasts its client.
    static {
        LoadBalancerRegistry.getDefaultRegistry().register(new WeightedPolicy.Provider());
    }

    private final Core core;

    /** The last instances of each channel. Its synchronization context outlasts its resolvers, and ends with it. */
    private final Map<SynchronizationContext, AtomicReference<List<Instance>>> lastKnown = new WeakHashMap<>();

    private ResolverProvider(Core core) {
        this.core = core;
    }

    /** The result has no type of gRPC, so the JVM verifies the caller without gRPC. */
    static Object create(Core core) {
        var provider = new ResolverProvider(core);
        core.adopt(provider);
        return provider;
    }

    @Override
    public boolean servesHolders() {
        return true;
    }

    @Override
    public void shutDown() {
        NameResolverRegistry.getDefaultRegistry().deregister(this);
    }

    @Override
    public NameResolver newNameResolver(URI target, NameResolver.Args args) {
        return SCHEME.equals(target.getScheme()) ? new Resolver(core, query(target), args, lastKnown(args)) : null;
    }

    private synchronized AtomicReference<List<Instance>> lastKnown(NameResolver.Args args) {
        return lastKnown.computeIfAbsent(args.getSynchronizationContext(), channel -> new AtomicReference<>(List.of()));
    }

    private static ServiceQuery query(URI target) {
        String path = target.getPath();
        if (target.getAuthority() != null || path == null || !path.matches("/[a-z0-9._-]+")) {
            throw new IllegalArgumentException(
                    target + " names no service; write it as quorate:///orders, with three slashes");
        }
        ServiceQuery query = ServiceQuery.of(path.substring(1));
        for (String pair : target.getRawQuery() == null
                ? new String[0]
                : target.getRawQuery().split("&", -1)) {
            int valueAt = pair.indexOf('=') + 1;
            String value = URLDecoder.decode(pair.substring(valueAt), StandardCharsets.UTF_8);
            query = switch (pair.substring(0, valueAt)) {
                case "tag=" -> query.tagged(value);
                case "zone=" -> query.inZone(value);
                default ->
                    throw new IllegalArgumentException(target + " has \"" + pair + "\"; only tag= and zone= exist");
            };
        }
        return query;
    }

    @Override
    public String getDefaultScheme() {
        return SCHEME;
    }

    @Override
    protected boolean isAvailable() {
        return true;
    }

    @Override
    protected int priority() {
        return PRIORITY;
    }
}
