package quorate;

import java.util.ArrayDeque;
import java.util.List;
import java.util.Objects;
import java.util.Queue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.function.Consumer;
import java.util.function.Supplier;

/** Tells users of a value and its changes. The calls of one listener are in order, and do not delay other listeners. */
final class Listeners<T> {
    private final Loop loop;

    /** Gives null while there is nothing to tell. */
    private final Supplier<T> present;

    /** A slow listener gets only the newest value, and the loop never computes one. */
    private final boolean skips;

    private final List<Listener> all = new CopyOnWriteArrayList<>();

    Listeners(Loop loop, Supplier<T> present, boolean skips) {
        this.loop = loop;
        this.present = present;
        this.skips = skips;
    }

    void add(Consumer<? super T> action) {
        var listener = new Listener(Objects.requireNonNull(action));
        all.add(listener);
        listener.schedule();
    }

    void changed() {
        all.forEach(Listener::schedule);
    }

    /** Completes when all calls that are scheduled now have returned. Only for listeners that skip no value. */
    CompletableFuture<Void> drained() {
        return CompletableFuture.allOf(all.stream().map(Listener::drained).toArray(CompletableFuture<?>[]::new));
    }

    /** Calls that are already scheduled still run. */
    void clear() {
        all.clear();
    }

    private final class Listener {
        private final Consumer<? super T> action;
        private final Queue<Supplier<T>> pending = new ArrayDeque<>();
        private boolean running;
        private T last;

        Listener(Consumer<? super T> action) {
            this.action = action;
        }

        synchronized void schedule() {
            if (!skips) {
                T value = present.get();
                pending.add(() -> value);
            } else if (pending.isEmpty()) {
                pending.add(present);
            }
            if (!running) {
                running = true;
                loop.callback(this::run);
            }
        }

        synchronized CompletableFuture<Void> drained() {
            if (!running) {
                return CompletableFuture.completedFuture(null);
            }
            var reached = new CompletableFuture<Void>();
            pending.add(() -> {
                reached.complete(null);
                return null;
            });
            return reached;
        }

        private synchronized Supplier<T> next() {
            running = !pending.isEmpty();
            return pending.poll();
        }

        private void run() {
            for (Supplier<T> next = next(); next != null; next = next()) {
                T value = next.get();
                if (value != null && !value.equals(last)) {
                    last = value;
                    try {
                        action.accept(value);
                    } catch (Throwable error) {
                        // Kotlin and Lombok also throw checked exceptions here.
                        Log.error("a listener has failed, and will be called again at the next change", error);
                    }
                }
            }
        }
    }
}
