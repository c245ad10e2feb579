import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Deque;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.FutureTask;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;
import java.util.function.Consumer;

/** Runs the commands of bench/drivers.md with one client. */
public final class Driver {
    static final String ADDRESS = "10.0.0.1";
    static final int PORT = 8080;
    static final String SERVICES = "/bench/services";
    private static final int KEYS = 10_000;
    private static final int VALUE_BYTES = 256;

    interface Action {
        void run() throws Exception;
    }

    /** A loaded cache or service, with its number of keys or instances. */
    record Followed(long count, Action close) {}

    interface Client {
        void put(String key, byte[] value) throws Exception;

        byte[] get(String key) throws Exception;

        /** Prepares one caller. The result takes and releases the lock. */
        Action locker(int caller, String name) throws Exception;

        Followed follow(String path, Consumer<String> saw) throws Exception;

        Followed resolve(String service, Consumer<Integer> saw) throws Exception;

        /** The result deregisters the instance. */
        Action register(String service, String id) throws Exception;

        void close() throws Exception;
    }

    private final Client client;
    private final byte[] value = new byte[VALUE_BYTES];
    private final Deque<Action> registrations = new ArrayDeque<>();
    private Followed followed;

    private Driver(Client client) {
        this.client = client;
        ThreadLocalRandom.current().nextBytes(value);
    }

    public static void main(String[] arguments) {
        try {
            new Driver(connect(arguments[0], arguments[1])).serve();
        } catch (Exception error) {
            fail(error);
        }
        // Some clients leave threads behind that are no daemons.
        System.exit(0);
    }

    /** Skips the exit hooks, which could wait for a cluster that does not answer. */
    static void fail(Throwable error) {
        error.printStackTrace();
        Runtime.getRuntime().halt(1);
    }

    private static Client connect(String name, String endpoints) throws Exception {
        return switch (name) {
            case "quorate" -> new QuorateClient(endpoints);
            case "curator" -> new CuratorClient(endpoints);
            case "jetcd" -> new JetcdClient(endpoints);
            default -> throw new IllegalArgumentException("unknown client " + name);
        };
    }

    private void serve() throws Exception {
        client.put("/bench/started", new byte[] {'1'});
        System.out.println("done 0");
        var input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            System.out.println("done " + run(line.split(" ", -1)));
        }
        client.close();
    }

    private long run(String[] words) throws Exception {
        switch (words[0]) {
            case "put", "get", "lock", "handover" -> {
                return repeat(words[0], Integer.parseInt(words[1]), Long.parseLong(words[2]));
            }
            case "follow", "resolve" -> {
                followed = words[0].equals("follow")
                        ? client.follow(words[1], Driver::saw)
                        : client.resolve(words[1], Driver::saw);
                return followed.count();
            }
            case "set" -> client.put(words[1], words[2].getBytes(StandardCharsets.UTF_8));
            case "unfollow" -> followed.close().run();
            case "register" -> registrations.push(client.register(words[1], words[2]));
            case "deregister" -> registrations.pop().run();
            default -> throw new IllegalArgumentException("unknown command " + words[0]);
        }
        return 0;
    }

    private static void saw(Object state) {
        System.out.println("saw " + state);
    }

    private Action operation(String work, int caller) throws Exception {
        return switch (work) {
            case "put" -> () -> client.put(randomKey(), value);
            case "get" -> this::get;
            case "lock" -> client.locker(caller, "/bench/locks/" + caller);
            default -> client.locker(caller, "/bench/locks/shared");
        };
    }

    private void get() throws Exception {
        String key = randomKey();
        if (client.get(key).length != VALUE_BYTES) {
            throw new IllegalStateException("the value of " + key + " has another length");
        }
    }

    private static String randomKey() {
        return "/bench/keys/" + ThreadLocalRandom.current().nextInt(KEYS);
    }

    private long repeat(String work, int callers, long durationMs) throws Exception {
        var end = new CompletableFuture<Long>();
        List<FutureTask<Long>> counts = new ArrayList<>();
        for (int caller = 0; caller < callers; caller++) {
            Action operation = operation(work, caller);
            Callable<Long> loop = () -> repeatUntil(end.join(), operation);
            counts.add(new FutureTask<>(loop));
            new Thread(counts.get(caller)).start();
        }
        end.complete(System.nanoTime() + TimeUnit.MILLISECONDS.toNanos(durationMs));
        long sum = 0;
        for (FutureTask<Long> count : counts) {
            sum += count.get();
        }
        return sum;
    }

    private static long repeatUntil(long endNanos, Action operation) throws Exception {
        long begun = 0;
        while (System.nanoTime() - endNanos < 0) {
            begun++;
            operation.run();
        }
        // The last operation has ended too late.
        return Math.max(0, begun - 1);
    }
}
