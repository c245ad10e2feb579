package quorate;

import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.function.Consumer;
import quorate.QuorateException.Kind;
import quorate.v1.Event;
import quorate.v1.WatchCreate;

/**
 * A copy of a path and all paths below it, which follows the store. It reads the state again after a compaction or a
 * restore. While no member answers, it keeps the last state.
 */
public final class Cache implements AutoCloseable {
    /** A caller that waits for a revision asks the member this often for its progress. */
    private static final long ASK_MS = 100;

    private final Core core;
    private final String path;
    private final Sink sink = new Sink();
    private final Listeners<Tree> listeners;
    private final CompletableFuture<Void> loaded = new CompletableFuture<>();
    private final CompletableFuture<Void> ended = new CompletableFuture<>();
    private final Trees trees;
    private volatile Failure failure;

    Cache(Core core, String path) {
        this.core = core;
        this.path = path;
        trees = new Trees(core.loop);
        listeners = new Listeners<>(core.loop, trees::current, true);
        var create = WatchCreate.newBuilder()
                .setKey(Arguments.utf8(path))
                .setScope(WatchCreate.Scope.SUBTREE)
                .setSnapshot(true)
                .setProgressIntervalMs(Watches.PROGRESS_MS)
                .build();
        core.open(
                sink,
                () -> sink.entry = core.watches.add(create, sink),
                loaded,
                core.timeoutMs(),
                () -> sink.entry.lastFailure());
    }

    /**
     * Returns the present state, without a call.
     *
     * @throws QuorateException if the cache is closed, or has ended because the caller's rights are gone
     */
    public Tree snapshot() {
        if (failure != null) {
            throw failure.exception();
        }
        return trees.current();
    }

    /** Returns a state of at least this revision, such as that of the caller's own write. It waits as long as a call. */
    public Tree awaitRevision(long wanted) {
        await(wanted);
        return snapshot();
    }

    private synchronized void await(long wanted) {
        long untilMs = Loop.nowMs() + core.timeoutMs();
        long askAtMs = Loop.nowMs();
        while (trees.revision() < wanted && failure == null) {
            if (Loop.nowMs() >= untilMs) {
                String text = "the cache of %s is at revision %d, and has not reached %d in time";
                throw Failure.unanswered(text.formatted(path, trees.revision(), wanted))
                        .exception();
            }
            if (Loop.nowMs() >= askAtMs) {
                askAtMs = Loop.nowMs() + ASK_MS;
                core.loop.run(() -> sink.entry.askForProgress());
            }
            try {
                wait(ASK_MS);
            } catch (InterruptedException interrupted) {
                Thread.currentThread().interrupt();
                throw Failure.INTERRUPTED.exception();
            }
        }
    }

    /** Calls the listener with the present state, and again after changes. A slow listener skips to the newest state. */
    public void onChange(Consumer<? super Tree> listener) {
        listeners.add(listener);
    }

    /** Completes when the cache is closed. It fails if the cache cannot follow the store any longer. */
    public CompletableFuture<Void> ended() {
        return ended.copy();
    }

    /** Stops following the store. Trees stay readable. */
    @Override
    public void close() {
        if (end(Failure.local(Kind.GIVE_UP, null, "the cache of " + path + " is closed"))) {
            core.loop.callback(() -> ended.complete(null));
        }
    }

    private boolean end(Failure why) {
        synchronized (this) {
            if (failure != null) {
                return false;
            }
            failure = why;
            notifyAll();
        }
        listeners.clear();
        loaded.completeExceptionally(why.thrown());
        core.forget(sink);
        core.loop.run(() -> sink.entry.cancel());
        return true;
    }

    private synchronized void wake() {
        notifyAll();
    }

    private final class Sink implements Watches.Sink, Core.Resource {
        /** Only the loop uses it. */
        Watches.Entry entry;

        @Override
        public void state(long newRevision, List<Event> events) {
            trees.replace(newRevision, events);
            wake();
            listeners.changed();
            loaded.complete(null);
        }

        @Override
        public void changes(long newRevision, List<Event> events) {
            trees.change(newRevision, events);
            wake();
            listeners.changed();
        }

        @Override
        public void progress(long newRevision) {
            trees.change(newRevision, List.of());
            wake();
        }

        @Override
        public void ended(Failure why) {
            boolean wasLoaded = loaded.isDone();
            if (end(why) && wasLoaded) {
                core.loop.callback(() -> {
                    Loop.LOG.warn("the cache of {} has ended: {}", path, why.message());
                    ended.completeExceptionally(why.exception());
                });
            }
        }

        @Override
        public void shutDown() {
            close();
        }
    }
}
