package quorate;

import java.time.Duration;
import java.util.ArrayDeque;
import java.util.Iterator;
import java.util.NoSuchElementException;
import java.util.Queue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.function.Consumer;
import java.util.function.Supplier;

/**
 * The changes of some keys or of a leader, in order. The watch continues at another member if its member fails.
 *
 * <p>Each entry goes to one reader. An unread watch holds about 1 MiB, and delays no other call. If the watch cannot
 * continue, its reader gets the remaining entries, and then a {@link QuorateException}.
 *
 * <pre>{@code
 * try (var watch = q.watch("/jobs").subtree().open()) {
 *     for (Changes changes : watch) { ... }
 * }
 * }</pre>
 *
 * @param <T> the type of the entries
 */
public final class Watch<T> implements Iterable<T>, AutoCloseable {
    private static final long BUFFER_BYTES = 1 << 20;

    /** An estimate of the objects around the bytes of an entry. */
    private static final long ENTRY_BYTES = 256;

    /** Produces the entries. Its methods run on the loop. */
    interface Source {
        void cancel();

        /** The reader has emptied a watch that was full. */
        default void resume() {}
    }

    private record Entry<T>(T value, long bytes) {}

    final CompletableFuture<Void> started = new CompletableFuture<>();
    private final Core core;
    private final Source source;
    private final Core.Resource resource = this::close;
    private final Queue<Entry<T>> entries = new ArrayDeque<>();
    private long bytes;
    private boolean wasFull;
    private boolean closed;
    private Failure failure;

    Watch(Core core, Source source) {
        this.core = core;
        this.source = source;
    }

    /**
     * Waits for the next entry.
     *
     * @return null if the time is over, or if the watch or its client is closed
     * @throws QuorateException if the watch has ended, or if the thread is interrupted
     */
    public synchronized T poll(Duration limit) {
        long untilMs = Loop.nowMs() + Arguments.millis(limit, "the wait");
        while (entries.isEmpty()) {
            if (failure != null && !closed) {
                throw failure.exception();
            }
            if (closed || Loop.nowMs() >= untilMs) {
                return null;
            }
            try {
                TimeUnit.MILLISECONDS.timedWait(this, untilMs - Loop.nowMs());
            } catch (InterruptedException interrupted) {
                Thread.currentThread().interrupt();
                throw Failure.INTERRUPTED.exception();
            }
        }
        T value = remove();
        if (wasFull && entries.isEmpty()) {
            wasFull = false;
            core.loop.run(source::resume);
        }
        return value;
    }

    /** Returns an iterator that waits for each entry. It ends at a close, and throws like {@link #poll}. */
    @Override
    public Iterator<T> iterator() {
        return new Iterator<>() {
            private T next;

            @Override
            public boolean hasNext() {
                if (next == null) {
                    next = poll(Arguments.FOREVER);
                }
                return next != null;
            }

            @Override
            public T next() {
                if (!hasNext()) {
                    throw new NoSuchElementException("the watch is closed");
                }
                T value = next;
                next = null;
                return value;
            }
        };
    }

    /**
     * Passes each entry to the action, on a callback thread. The future completes at a close. It fails if the watch ends
     * or the action throws. That, or a cancel of the future, closes the watch.
     */
    public CompletableFuture<Void> forEachAsync(Consumer<? super T> action) {
        var done = new CompletableFuture<Void>();
        Core.when(done, (value, error) -> close());
        core.loop.callback(() -> {
            try {
                forEach(action);
                done.complete(null);
            } catch (Throwable error) {
                Log.warn("the reader of a watch has stopped: %s", error);
                done.completeExceptionally(error);
            }
        });
        return done;
    }

    /** Ends the watch, and drops its unread entries. Any thread may call this. */
    @Override
    public void close() {
        synchronized (this) {
            closed = true;
            entries.clear();
            notifyAll();
        }
        started.completeExceptionally(Failure.CLOSED.thrown());
        core.forget(resource);
        core.loop.run(source::cancel);
    }

    Watch<T> open(Runnable start, Supplier<Failure> lastFailure) {
        core.load(resource, start, started, lastFailure, null);
        return this;
    }

    synchronized void add(T value, long valueBytes) {
        if (!closed) {
            entries.add(new Entry<>(value, valueBytes + ENTRY_BYTES));
            bytes += valueBytes + ENTRY_BYTES;
            wasFull |= bytes > BUFFER_BYTES;
            notifyAll();
        }
    }

    synchronized boolean isFull() {
        return wasFull;
    }

    synchronized void dropOldestIfFull() {
        while (bytes > BUFFER_BYTES && !entries.isEmpty()) {
            remove();
        }
    }

    void end(Failure why) {
        synchronized (this) {
            failure = why;
            notifyAll();
        }
        started.completeExceptionally(why.thrown());
        core.forget(resource);
    }

    private T remove() {
        Entry<T> entry = entries.remove();
        bytes -= entry.bytes();
        return entry.value();
    }
}
