import java.util.Arrays;
import java.util.List;
import java.util.concurrent.atomic.AtomicBoolean;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.cache.ChildData;
import org.apache.curator.framework.recipes.cache.CuratorCache;
import org.apache.curator.framework.recipes.leader.LeaderLatch;
import org.apache.curator.framework.recipes.leader.LeaderLatchListener;
import org.apache.curator.framework.recipes.locks.InterProcessMutex;
import org.apache.curator.framework.state.ConnectionState;
import org.apache.curator.retry.RetryForever;
import org.apache.curator.x.discovery.ServiceCache;
import org.apache.curator.x.discovery.ServiceDiscovery;
import org.apache.curator.x.discovery.ServiceDiscoveryBuilder;
import org.apache.curator.x.discovery.ServiceInstance;
import org.apache.curator.x.discovery.ServiceType;
import org.apache.curator.x.discovery.details.ServiceCacheListener;
import org.apache.zookeeper.CreateMode;

/**
 * A contender with Curator's InterProcessMutex, LeaderLatch, CuratorCache and service discovery.
 *
 * <p>Two of these run at once. For {@code follow N}, each gives its instance the port N, and waits until it sees both.
 */
final class Recipes extends Contender {
    private static final int RETRY_PAUSE_MS = 100;

    private final CuratorFramework client;
    private final String name;
    private final InterProcessMutex mutex;
    private final CuratorCache cache;
    private final ServiceDiscovery<Void> discovery;
    private final ServiceCache<Void> instances;
    private LeaderLatch latch;
    private AtomicBoolean hasLed;

    private Recipes(CuratorFramework client, String name) throws Exception {
        this.client = client;
        this.name = name;
        client.create().withMode(CreateMode.EPHEMERAL).forPath("/members/" + name, null);
        mutex = new InterProcessMutex(client, "/lock");

        cache = CuratorCache.build(client, "/app");
        cache.listenable().addListener((type, before, after) -> changed());
        cache.start();

        discovery = ServiceDiscoveryBuilder.builder(Void.class)
                .client(client)
                .basePath("/services")
                .thisInstance(instance(0))
                .build();
        discovery.start();
        instances = discovery.serviceCacheBuilder().name("web").build();
        instances.addListener(new ServiceCacheListener() {
            @Override
            public void cacheChanged() {
                changed();
            }

            @Override
            public void stateChanged(CuratorFramework client, ConnectionState state) {}
        });
        instances.start();
    }

    public static void main(String[] arguments) throws Exception {
        int timeoutMs = Integer.parseInt(arguments[2]);
        try (CuratorFramework client = CuratorFrameworkFactory.newClient(
                arguments[1], timeoutMs, timeoutMs, new RetryForever(RETRY_PAUSE_MS))) {
            client.start();
            new Recipes(client, arguments[0]).serve();
        }
    }

    @Override
    Object answer(String[] command) throws Exception {
        switch (command[0]) {
            case "lock":
                mutex.acquire();
                return "locked";
            case "count":
                int version = client.checkExists().forPath("/counter").getVersion();
                client.setData().idempotent().withVersion(version).forPath("/counter", bytes(name));
                return version;
            case "unlock":
                mutex.release();
                return "unlocked";
            case "follow":
                follow(command[1]);
                return "followed";
            case "session":
                long owner = client.checkExists().forPath("/members/" + name).getEphemeralOwner();
                require(owner == client.getZookeeperClient().getZooKeeper().getSessionId(), owner);
                return owner;
            case "campaign":
                campaign();
                return "campaigning";
            case "lead":
                latch.await();
                return "leading";
            case "led":
                return hasLed.get();
            case "resign":
                latch.close();
                return "resigned";
            default:
                throw new IllegalArgumentException(command[0]);
        }
    }

    private void follow(String wanted) throws Exception {
        int port = Integer.parseInt(wanted);
        discovery.updateService(instance(port));
        await(() -> cachedPaths().equals(List.of("/app", "/app/" + wanted))
                && Arrays.equals(cache.get("/app").orElseThrow().getData(), bytes(wanted))
                && ports().equals(List.of(port, port)));
    }

    private List<String> cachedPaths() {
        return cache.stream().map(ChildData::getPath).sorted().toList();
    }

    private List<Integer> ports() {
        return instances.getInstances().stream().map(ServiceInstance::getPort).toList();
    }

    private ServiceInstance<Void> instance(int port) {
        return new ServiceInstance<>("web", name, "127.0.0.1", port, null, null, 0, ServiceType.DYNAMIC, null, true);
    }

    private void campaign() throws Exception {
        AtomicBoolean elected = new AtomicBoolean();
        hasLed = elected;
        latch = new LeaderLatch(client, "/latch", name);
        latch.addListener(new LeaderLatchListener() {
            @Override
            public void isLeader() {
                elected.set(true);
            }

            @Override
            public void notLeader() {}
        });
        latch.start();
    }
}
