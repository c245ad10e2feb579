import java.util.concurrent.CompletableFuture;
import quorate.Cache;
import quorate.Quorate;

/** Follows a setting until it is "stop". Change it with {@code quorate put /config/pool 30}. */
public final class LiveConfig {
    private LiveConfig() {}

    public static void main(String[] arguments) {
        try (Quorate q = Quorate.connect();
                Cache config = q.cache("/config")) {
            var stop = new CompletableFuture<Void>();
            config.onChange(tree -> {
                String size = tree.text("/config/pool", "10");
                if (size.equals("stop")) {
                    stop.complete(null);
                } else {
                    System.out.println("the pool has size " + size);
                }
            });
            // The cache ends with an exception if the right to read is taken away.
            CompletableFuture.anyOf(stop, config.ended()).join();
        }
    }
}
