import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.time.Instant;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.logging.Level;
import java.util.logging.Logger;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.provider.zookeeper.curator.ZookeeperCuratorLockProvider;
import net.javacrumbs.shedlock.support.LockException;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.leader.LeaderLatch;
import org.apache.curator.framework.recipes.leader.LeaderLatchListener;
import org.apache.curator.framework.recipes.locks.InterProcessMutex;
import org.apache.curator.retry.RetryForever;
import org.apache.curator.utils.ZKPaths;
import org.apache.curator.x.discovery.ServiceDiscoveryBuilder;
import org.apache.curator.x.discovery.ServiceInstance;
import org.apache.zookeeper.KeeperException;

/** The driver of Curator, and of ShedLock's provider for it. README.md has the protocol. */
public final class Holders {
    private static final Logger LATCH_LOG = Logger.getLogger(LeaderLatch.class.getName());

    private interface Held {
        void release() throws Exception;
    }

    private Holders() {}

    public static void main(String[] arguments) throws Exception {
        Logger.getLogger("").setLevel(Level.OFF);
        LATCH_LOG.setLevel(Level.SEVERE);
        Map<String, CuratorFramework> clients = Map.of("ann", connect(), "bob", connect());
        long ofAnn = liveSession(clients.get("ann"));
        long ofBob = liveSession(clients.get("bob"));
        Map<String, Held> held = new HashMap<>();
        var input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            String[] words = line.split(" ");
            String answer = "ok";
            try {
                if (words[0].equals("take")) {
                    held.put(words[2] + words[3], take(words[1], clients.get(words[2]), words[2], words[3]));
                } else {
                    held.remove(words[2] + words[3]).release();
                }
            } catch (KeeperException error) {
                answer = "failed " + error;
            } catch (LockException error) {
                // ShedLock also wraps the unchecked exception for an unknown code.
                answer = "failed " + (KeeperException) error.getCause();
            }
            if (liveSession(clients.get("ann")) != ofAnn || liveSession(clients.get("bob")) != ofBob) {
                throw new IllegalStateException("a session has ended");
            }
            System.out.println(answer);
        }
    }

    /** The client repeats for ever, so that a code which invites a repetition shows as a hang. */
    private static CuratorFramework connect() {
        var client = CuratorFrameworkFactory.newClient(System.getenv("ZOOKEEPER"), new RetryForever(100));
        client.start();
        return client;
    }

    private static long liveSession(CuratorFramework client) throws Exception {
        client.checkExists().forPath("/");
        return client.getZookeeperClient().getZooKeeper().getSessionId();
    }

    private static Held take(String recipe, CuratorFramework client, String holder, String path) throws Exception {
        var split = ZKPaths.getPathAndNode(path);
        switch (recipe) {
            case "mutex":
                var mutex = new InterProcessMutex(client, path);
                mutex.acquire();
                return mutex::release;
            case "latch":
                return lead(client, holder, path);
            case "discovery":
                var builder = ServiceDiscoveryBuilder.builder(Void.class).client(client);
                var discovery = builder.basePath(split.getPath()).build();
                var instance = ServiceInstance.<Void>builder().name(split.getNode()).id(holder).port(80).build();
                discovery.registerService(instance);
                return () -> discovery.unregisterService(instance);
            case "shedlock":
                var times = new LockConfiguration(Instant.now(), split.getNode(), Duration.ofHours(1), Duration.ZERO);
                var lock = new ZookeeperCuratorLockProvider(client, split.getPath()).lock(times);
                return lock.orElseThrow()::unlock;
            default:
                throw new IllegalArgumentException(recipe);
        }
    }

    /** A latch works in the background. After a refusal it logs an error, and stops. */
    private static Held lead(CuratorFramework client, String holder, String path) throws Exception {
        var leads = new CompletableFuture<Boolean>();
        LATCH_LOG.setFilter(record -> {
            leads.complete(false);
            return false;
        });
        var latch = new LeaderLatch(client, path, holder);
        latch.addListener(new LeaderLatchListener() {
            @Override
            public void isLeader() {
                leads.complete(true);
            }

            @Override
            public void notLeader() {}
        });
        latch.start();
        if (!leads.get()) {
            latch.close();
            throw new KeeperException.APIErrorException();
        }
        return () -> {
            var gone = new CompletableFuture<Void>();
            client.getZookeeperClient().getZooKeeper().getData(latch.getOurPath(), event -> gone.complete(null), null);
            latch.close();
            gone.get();
        };
    }
}
