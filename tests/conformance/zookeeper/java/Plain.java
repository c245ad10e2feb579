import java.util.Arrays;
import java.util.Comparator;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.Semaphore;
import org.apache.zookeeper.CreateMode;
import org.apache.zookeeper.KeeperException;
import org.apache.zookeeper.Op;
import org.apache.zookeeper.Watcher;
import org.apache.zookeeper.ZooDefs;
import org.apache.zookeeper.ZooKeeper;
import org.apache.zookeeper.data.Stat;

/** A contender with ZooKeeper's Java client, which has no lock of its own. */
final class Plain extends Contender {
    private static final int SEQUENCE_DIGITS = 10;

    private final ZooKeeper client;
    private final String name;
    private final Semaphore dataChanged = new Semaphore(0);
    private final Semaphore childrenChanged = new Semaphore(0);
    private byte[] data;
    private List<String> children;
    private String lockNode;

    private Plain(ZooKeeper client, String name) throws Exception {
        this.client = client;
        this.name = name;
        client.create("/members/" + name, null, ZooDefs.Ids.OPEN_ACL_UNSAFE, CreateMode.EPHEMERAL);
        watchData();
        watchChildren();
    }

    public static void main(String[] arguments) throws Exception {
        ZooKeeper client = new ZooKeeper(arguments[1], Integer.parseInt(arguments[2]), event -> {});
        new Plain(client, arguments[0]).serve();
        client.close();
    }

    @Override
    Object answer(String[] command) throws Exception {
        switch (command[0]) {
            case "lock":
                lockNode = retry(this::lock, KeeperException.Code.OK);
                return "locked";
            case "count":
                int version = stat("/counter").getVersion();
                List<Op> write = List.of(Op.check("/counter", version), Op.setData("/counter", bytes(name), -1));
                // A repeated write finds the version that its first attempt made.
                retry(() -> client.multi(write), KeeperException.Code.BADVERSION);
                return version;
            case "unlock":
                retry(() -> client.multi(List.of(Op.delete(lockNode, -1))), KeeperException.Code.NONODE);
                return "unlocked";
            case "follow":
                follow(command[1]);
                return "followed";
            case "session":
                long owner = stat("/members/" + name).getEphemeralOwner();
                require(owner == client.getSessionId(), client);
                return owner;
            default:
                throw new IllegalArgumentException(command[0]);
        }
    }

    /** The list of the session's nodes shows whether a create without an answer took effect. */
    private String lock() throws KeeperException, InterruptedException {
        List<String> own = client.getEphemerals("/lock");
        require(own.size() <= 1, own);
        String node = own.isEmpty()
                ? client.create("/lock/java-lock-", null, ZooDefs.Ids.OPEN_ACL_UNSAFE, CreateMode.EPHEMERAL_SEQUENTIAL)
                : own.get(0);
        while (true) {
            List<String> queue = client.getChildren("/lock", false).stream()
                    .map(child -> "/lock/" + child)
                    .sorted(Comparator.comparing(path -> path.substring(path.length() - SEQUENCE_DIGITS)))
                    .toList();
            int place = queue.indexOf(node);
            if (place == 0) {
                return node;
            }
            Semaphore gone = new Semaphore(0);
            if (client.exists(queue.get(place - 1), releasing(gone)) != null) {
                gone.acquire();
            }
        }
    }

    private void follow(String wanted) throws Exception {
        while (!Arrays.equals(data, bytes(wanted))) {
            dataChanged.acquire();
            watchData();
        }
        while (!children.equals(List.of(wanted))) {
            childrenChanged.acquire();
            watchChildren();
        }
    }

    private void watchData() throws Exception {
        data = retry(() -> client.getData("/app", releasing(dataChanged), null), KeeperException.Code.OK);
    }

    private void watchChildren() throws Exception {
        children = retry(() -> client.getChildren("/app", releasing(childrenChanged)), KeeperException.Code.OK);
    }

    private Stat stat(String path) throws Exception {
        return retry(() -> client.exists(path, false), KeeperException.Code.OK);
    }

    /** Ignores changes of the connection, so a lost watch makes the program hang. */
    private static Watcher releasing(Semaphore semaphore) {
        return event -> {
            if (event.getType() != Watcher.Event.EventType.None) {
                semaphore.release();
            }
        };
    }

    /** Repeats a request while the connection is lost. Returns null for the expected error. */
    private static <T> T retry(Callable<T> request, KeeperException.Code expected) throws Exception {
        while (true) {
            try {
                return request.call();
            } catch (KeeperException error) {
                if (error.code() == expected) {
                    return null;
                }
                if (error.code() != KeeperException.Code.CONNECTIONLOSS) {
                    throw error;
                }
            }
        }
    }
}
