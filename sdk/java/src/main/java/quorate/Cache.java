package quorate;

import com.google.protobuf.ByteString;
import java.util.List;
import java.util.NavigableMap;
import java.util.TreeMap;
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
    private NavigableMap<ByteString, KeyValue> keys = new TreeMap<>(ByteString.unsignedLexicographicalComparator());
    private long revision;
    private long generation;
    private Failure failure;

    /** A tree shares {@link #keys}, so the next change must copy them. */
    private boolean shared;

    /** Null if the state has changed since the last snapshot. */
    private Tree tree;

    Cache(Core core, String path) {
        this.core = core;
        this.path = path;
        listeners = new Listeners<>(core.loop, this::tree, true);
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
    public synchronized Tree snapshot() {
        if (failure != null) {
            throw failure.exception();
        }
        return tree();
    }

    /** Returns a state of at least this revision, such as that of the caller's own write. It waits as long as a call. */
    public synchronized Tree awaitRevision(long wanted) {
        long untilMs = Loop.nowMs() + core.timeoutMs();
        long askAtMs = Loop.nowMs();
        while (revision < wanted && failure == null) {
            if (Loop.nowMs() >= untilMs) {
                String text = "the cache of %s is at revision %d, and has not reached %d in time";
                throw Failure.unanswered(text.formatted(path, revision, wanted)).exception();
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
        return snapshot();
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

    private synchronized Tree tree() {
        if (tree == null) {
            tree = new Tree(keys, revision, generation);
            shared = true;
        }
        return tree;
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

    private synchronized void apply(long newRevision, List<Event> events, boolean isState) {
        if (isState) {
            generation++;
            keys = new TreeMap<>(keys.comparator());
            shared = false;
        } else if (shared && !events.isEmpty()) {
            keys = new TreeMap<>(keys);
            shared = false;
        }
        for (Event event : events) {
            if (event.getKind() == Event.Kind.DELETE) {
                keys.remove(event.getKv().getKey());
            } else {
                keys.put(event.getKv().getKey(), new KeyValue(event.getKv()));
            }
        }
        revision = newRevision;
        tree = null;
        notifyAll();
    }

    private final class Sink implements Watches.Sink, Core.Resource {
        /** Only the loop uses it. */
        Watches.Entry entry;

        @Override
        public void state(long newRevision, List<Event> events) {
            apply(newRevision, events, true);
            listeners.changed();
            loaded.complete(null);
        }

        @Override
        public void changes(long newRevision, List<Event> events) {
            apply(newRevision, events, false);
            listeners.changed();
        }

        @Override
        public void progress(long newRevision) {
            apply(newRevision, List.of(), false);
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
