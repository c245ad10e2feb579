import java.util.concurrent.atomic.AtomicBoolean;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.nodes.PersistentNode;
import org.apache.curator.framework.state.ConnectionState;
import org.apache.curator.retry.RetryForever;
import org.apache.zookeeper.CreateMode;

/** The program on Curator that ../move.py moves. ../README.md has the commands. */
public final class Journal extends Contender {
    /** No session may end by its timeout, however busy the machine is. */
    private static final int SESSION_TIMEOUT_MS = 40_000;

    private final CuratorFramework curator;
    private final AtomicBoolean lost = new AtomicBoolean();

    private Journal(CuratorFramework curator) {
        this.curator = curator;
        curator.getConnectionStateListenable().addListener((client, state) -> {
            lost.compareAndSet(false, state == ConnectionState.LOST);
            changed();
        });
    }

    public static void main(String[] arguments) throws Exception {
        // Curator would otherwise take the addresses of the servers from the ensemble, and bypass a relay.
        CuratorFrameworkFactory.Builder builder = CuratorFrameworkFactory.builder()
                .connectString(arguments[0])
                .ensembleTracker(false)
                .sessionTimeoutMs(SESSION_TIMEOUT_MS)
                .retryPolicy(new RetryForever(100));
        try (CuratorFramework curator = builder.build()) {
            Journal journal = new Journal(curator);
            curator.start();
            // The recipe would create a container, which ZooKeeper could delete during an import.
            curator.create().idempotent().forPath("/members", bytes(""));
            try (PersistentNode member =
                    new PersistentNode(curator, CreateMode.EPHEMERAL, false, "/members/journal", bytes(""))) {
                member.start();
                journal.serve();
            }
        }
    }

    @Override
    Object answer(String[] command) throws Exception {
        switch (command[0]) {
            case "append":
                return curator.create()
                        .creatingParentsIfNeeded()
                        .withMode(CreateMode.PERSISTENT_SEQUENTIAL)
                        .forPath(command[1] + "/entry-", bytes(command[2]));
            case "set":
                curator.setData().forPath(command[1], bytes(command[2]));
                return "set";
            case "delete":
                curator.delete().forPath(command[1]);
                return "deleted";
            case "expire":
                await(lost::get);
                return "expired";
            default:
                throw new IllegalArgumentException(command[0]);
        }
    }
}
