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
    /** A listener that does not skip gets short states too. Beyond this many waiting values, it loses the oldest. */
    static final int PENDING_MAX = 16;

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

    /** Completes when all calls that are scheduled now have returned. The future of an earlier call may never complete. */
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

        /** The future of {@link #drained}, and the number of calls that it still waits for. */
        private CompletableFuture<Void> waiter;

        private int awaited;
        private boolean inCall;

        Listener(Consumer<? super T> action) {
            this.action = action;
        }

        synchronized void schedule() {
            if (!skips) {
                T value = present.get();
                if (pending.size() == PENDING_MAX) {
                    pending.remove();
                }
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
            awaited = pending.size() + (inCall ? 1 : 0);
            waiter = awaited == 0 ? CompletableFuture.completedFuture(null) : new CompletableFuture<>();
            return waiter;
        }

        private void returned() {
            CompletableFuture<Void> reached;
            synchronized (this) {
                inCall = false;
                reached = awaited > 0 && --awaited == 0 ? waiter : null;
            }
            if (reached != null) {
                reached.complete(null);
            }
        }

        private synchronized Supplier<T> next() {
            running = !pending.isEmpty();
            inCall = running;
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
                returned();
            }
        }
    }
}
