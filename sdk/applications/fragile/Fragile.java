import java.util.concurrent.Semaphore;
import quorate.Quorate;

/** A reader that fails as its configuration says. */
public final class Fragile {
    public static void main(String[] arguments) {
        var end = new Semaphore(0);
        try (var q = Quorate.connect()) {
            var config = q.config(System.getenv("CONFIG"), fields -> fields.text("mode"));
            config.onChange(change -> {
                System.out.println("mode " + change.value());
                switch (change.value()) {
                    case "raise" -> throw new IllegalStateException("hunter2");
                    case "refuse" -> config.refuse("the pool is too small");
                    case "crash" -> Runtime.getRuntime().halt(1);
                    case "exit" -> end.release();
                    case "hang" -> new Semaphore(0).acquireUninterruptibly();
                    default -> {}
                }
            });
            end.acquireUninterruptibly();
        }
    }
}
