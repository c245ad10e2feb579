import java.nio.charset.StandardCharsets;
import java.util.concurrent.CompletableFuture;
import java.util.function.Consumer;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.cache.CuratorCache;
import org.apache.curator.framework.recipes.cache.CuratorCacheListener;
import org.apache.curator.framework.recipes.locks.InterProcessMutex;
import org.apache.curator.framework.state.ConnectionState;
import org.apache.curator.retry.ExponentialBackoffRetry;
import org.apache.curator.x.discovery.ServiceCache;
import org.apache.curator.x.discovery.ServiceDiscovery;
import org.apache.curator.x.discovery.ServiceDiscoveryBuilder;
import org.apache.curator.x.discovery.ServiceInstance;
import org.apache.curator.x.discovery.ServiceType;
import org.apache.curator.x.discovery.details.ServiceCacheListener;

/** Curator and its recipes, on ZooKeeper. */
final class CuratorClient implements Driver.Client {
    private final CuratorFramework curator;

    /** Null until a command needs it, so that its classes do not count for the start. */
    private ServiceDiscovery<Void> discovery;

    CuratorClient(String endpoints) {
        curator = CuratorFrameworkFactory.newClient(endpoints, new ExponentialBackoffRetry(1000, 3));
        curator.start();
    }

    @Override
    public void put(String key, byte[] value) throws Exception {
        curator.setData().forPath(key, value);
    }

    @Override
    public byte[] get(String key) throws Exception {
        // Curator does not wait for the answer to a sync, and ZooKeeper keeps the order of a session.
        curator.sync().forPath(key);
        return curator.getData().forPath(key);
    }

    @Override
    public Driver.Action locker(int caller, String name) {
        var mutex = new InterProcessMutex(curator, name);
        return () -> {
            mutex.acquire();
            mutex.release();
        };
    }

    @Override
    public Driver.Followed follow(String path, Consumer<String> saw) {
        CuratorCache cache = CuratorCache.build(curator, path);
        var loaded = new CompletableFuture<Void>();
        CuratorCacheListener listener = CuratorCacheListener.builder()
                .forInitialized(() -> loaded.complete(null))
                .forAll((type, before, after) -> saw.accept(cache.get(path + "/0")
                        .map(node -> new String(node.getData(), StandardCharsets.UTF_8))
                        .orElse("")))
                .afterInitialized()
                .build();
        cache.listenable().addListener(listener);
        cache.start();
        loaded.join();
        return new Driver.Followed(cache.size() - (cache.get(path).isPresent() ? 1 : 0), cache::close);
    }

    @Override
    public Driver.Followed resolve(String service, Consumer<Integer> saw) throws Exception {
        ServiceCache<Void> cache =
                discovery().serviceCacheBuilder().name(service).build();
        cache.start();
        cache.addListener(new ServiceCacheListener() {
            @Override
            public void cacheChanged() {
                saw.accept(cache.getInstances().size());
            }

            @Override
            public void stateChanged(CuratorFramework client, ConnectionState state) {}
        });
        return new Driver.Followed(cache.getInstances().size(), cache::close);
    }

    @Override
    public Driver.Action register(String service, String id) throws Exception {
        // The builder would list the network interfaces for each instance.
        var instance = new ServiceInstance<Void>(
                service, id, Driver.ADDRESS, Driver.PORT, null, null, 0, ServiceType.DYNAMIC, null, true);
        discovery().registerService(instance);
        return () -> discovery.unregisterService(instance);
    }

    private ServiceDiscovery<Void> discovery() throws Exception {
        if (discovery == null) {
            discovery = ServiceDiscoveryBuilder.builder(Void.class)
                    .client(curator)
                    .basePath(Driver.SERVICES)
                    .build();
            discovery.start();
        }
        return discovery;
    }

    @Override
    public void close() {
        curator.close();
    }
}
