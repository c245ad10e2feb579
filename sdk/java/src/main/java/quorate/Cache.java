package quorate;

import java.util.List;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.function.Consumer;
import quorate.QuorateException.Kind;
import quorate.internal.v1.Event;
import quorate.internal.v1.WatchCreate;
import quorate.internal.v1.WatchResponse;

/**
 * A copy of a path and all paths below it, which follows the store. It reads the state again after a compaction or a
 * restore. During an outage or after a refusal, it keeps the last state and tries again.
 */
public final class Cache implements AutoCloseable {
    /** A caller that waits for a revision asks the member this often for its progress. */
    private static final long ASK_MS = 100;

    /** After a refusal, the watch is tried again after this time. */
    private static final long REFUSAL_PAUSE_MS = 1000;

    /** Which keys a cache has, and who stores its copy. */
    enum Role {
        ALL_KEYS,
        /** Without the keys of locks, elections and jobs. */
        CONFIGURATION,
        /** The same keys for a {@link Config}, which stores only valid trees. */
        TYPED
    }

    private final Core core;
    private final String path;
    private final Sink sink = new Sink();
    private final Listeners<Tree> listeners;
    private final CompletableFuture<Void> loaded = new CompletableFuture<>();
    private final CompletableFuture<Void> ended = new CompletableFuture<>();
    private final Trees trees;
    private final WatchCreate create;
    private final Staleness staleness;
    private final Copy copy;

    private final Role role;

    private volatile Failure failure;

    /** The generation of the tree that came from the copy, or 0. */
    private volatile long copiedGeneration;

    Cache(Core core, String path, Copy copy, Role role) {
        this.copy = copy;
        this.role = role;
        staleness = new Staleness(core, "the cache of " + path);
        this.core = core;
        this.path = path;
        trees = new Trees(core.loop);
        listeners = new Listeners<>(core.loop, trees::current, true);
        create = WatchCreate.newBuilder()
                .setKey(Arguments.utf8(path))
                .setScope(WatchCreate.Scope.SUBTREE)
                .setSnapshot(true)
                .setConfigurationOnly(role != Role.ALL_KEYS)
                .setProgressIntervalMs(Watches.PROGRESS_MS)
                .build();
        WatchResponse stored = copy.read(WatchResponse.parser());
        core.load(
                sink,
                sink::watch,
                loaded,
                () -> sink.entry.lastFailure(),
                stored == null ? null : why -> openCopy(stored, why));
        copy.flush();
    }

    private boolean openCopy(WatchResponse stored, Failure why) {
        if (copy.isForeign(stored.getHeader(), core.clusterId, path)) {
            return false;
        }
        copiedGeneration = 1;
        staleness.begin(why);
        trees.replace(stored.getHeader().getClusterId(), stored.getHeader().getRevision(), stored.getEventsList());
        loaded.complete(null);
        return true;
    }

    /** The cluster of the newest tree. */
    long clusterId() {
        return trees.clusterId();
    }

    /** The endpoint of the watch, or null between two attempts. Only the loop calls this. */
    String memberAddress() {
        return sink.entry.memberAddress();
    }

    /** A tree from the copy is not written back, because another process may have stored a newer one. */
    void store(Tree tree) {
        if (tree.generation() > copiedGeneration) {
            copy.store(tree::toCopy);
        }
    }

    /** Returns true while the state may be out of date, because of an outage or a refusal. */
    public boolean isStale() {
        return staleness.cause().isPresent();
    }

    /** Returns the cause of {@link #isStale}. */
    public Optional<QuorateException> staleCause() {
        return staleness.cause().map(why -> why.exception());
    }

    /**
     * Returns the present state, without a call.
     *
     * @throws QuorateException if the cache is closed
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
        long before = trees.revision();
        while (trees.revision() < wanted && failure == null) {
            boolean isArriving = trees.revision() == before && core.endpoints.sinceTransferMs() < core.timeoutMs();
            if (Loop.nowMs() >= untilMs && !isArriving) {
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

    /** Completes when the cache is closed. */
    public CompletableFuture<Void> ended() {
        return Core.copy(ended);
    }

    /** Stops following the store. Trees stay readable. */
    @Override
    public void close() {
        if (end(Failure.local(Kind.GIVE_UP, null, "the cache of " + path + " is closed"))) {
            core.loop.callback(() -> ended.complete(null));
        }
        copy.flush();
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

        void watch() {
            if (failure == null || entry == null) {
                entry = core.watches.add(create, this);
            }
        }

        @Override
        public void started() {
            if (entry.hasPosition()) {
                staleness.end();
            }
        }

        @Override
        public void state(long newRevision, List<Event> events) {
            trees.replace(entry.clusterId(), newRevision, events);
            staleness.end();
            core.reach.sawQuorum();
            publish();
            loaded.complete(null);
        }

        @Override
        public void changes(long newRevision, List<Event> events) {
            trees.change(newRevision, events);
            publish();
        }

        private void publish() {
            if (role != Role.TYPED) {
                copy.store(() -> trees.current().toCopy());
            }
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
            if (!loaded.completeExceptionally(why.thrown())) {
                staleness.begin(why);
                var unused = core.loop.after(REFUSAL_PAUSE_MS, this::watch);
            }
        }

        @Override
        public void interrupted(Failure why) {
            if (loaded.isDone()) {
                staleness.begin(why);
            }
        }

        @Override
        public boolean servesHolders() {
            return true;
        }

        @Override
        public void shutDown() {
            close();
        }
    }
}
