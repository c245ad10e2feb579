import java.time.Duration;
import quorate.Guard;
import quorate.KeyValue;
import quorate.Quorate;

/** Adds 1 to a counter under a lock. Any number of copies may run at once. */
public final class LockedCounter {
    private LockedCounter() {}

    public static void main(String[] arguments) {
        try (Quorate q = Quorate.connect();
                Guard guard = q.lock("counter").waitFor(Duration.ofMinutes(1)).acquire()) {
            long next =
                    q.get("/counter").map(KeyValue::text).map(Long::parseLong).orElse(0L) + 1;
            // The put is fenced: it fails if another holder may have changed the counter since the read.
            guard.put("/counter", Long.toString(next));
            // The addition counts from here on, even if close() reports a loss.
            System.out.println("the counter is " + next);
        }
    }
}
