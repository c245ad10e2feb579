package quorate;

import java.security.SecureRandom;
import java.util.HashSet;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.BiConsumer;
import java.util.function.Consumer;
import java.util.function.Function;
import java.util.function.Predicate;
import java.util.function.Supplier;

/**
 * The parts that all objects of one client share.
 *
 * <p>The futures inside the library complete on any thread, and fail with {@link Failure.Thrown}. Users get only the
 * futures of {@link #publish}.
 */
final class Core {
    private static final SecureRandom RANDOM = new SecureRandom();

    /** The pause between the calls of a clean-up in the background. */
    private static final long CLEAN_UP_PAUSE_MS = 250;

    /** During a known outage, closing waits only this long for a clean-up. */
    private static final long OUTAGE_WAIT_MS = 500;

    /** A single endpoint may be a single slow member, so its attempts get at least this time. */
    private static final long ONLY_ENDPOINT_MS = 2000;

    /** The client remembers its warnings for this many jobs. A program may make up a new name for each job. */
    private static final int WARNED_JOBS_MAX = 256;

    /** Something that the client ends when it is closed. */
    interface Resource {
        /** Begins the end without blocking. Closing waits for the work that this passes to {@link #track}. */
        void shutDown();

        /** If true, the resource ends only after the holders of locks have had their time. */
        default boolean servesHolders() {
            return false;
        }
    }

    final Settings settings;
    final Loop loop = new Loop();
    final Transport transport = new Transport(loop);
    final DelayedTasks unwatchedHolds = new DelayedTasks(loop, Hold.UNWATCHED_MS);
    final WriteIds writeIds = new WriteIds();
    final Set<Call<?, ?>> calls = ConcurrentHashMap.newKeySet();
    final Endpoints endpoints;
    final Keeper keeper;
    final Watches watches;
    final Sentinels sentinels;
    final Reach reach;
    final LeaderSearch leaderSearch = new LeaderSearch(this);
    final Scopes scopes = new Scopes();
    final Shutdown shutdown;
    final AtomicBoolean warnedOfCopies = new AtomicBoolean();

    /** The cluster of the member that has last told its status, even without a quorum. 0 before that. */
    volatile long clusterId;

    private final Set<String> warnedOfLastRuns = new LinkedHashSet<>();
    private final Set<Resource> resources = new HashSet<>();
    private final Set<CompletableFuture<?>> tracked = ConcurrentHashMap.newKeySet();

    /** Users can open nothing new. Holders of locks still make calls. */
    private volatile boolean stopping;

    /** Users can make no calls. The clean-up still makes calls. */
    private volatile boolean closing;

    private volatile boolean closed;

    Core(Settings settings) {
        this.settings = settings;
        endpoints = new Endpoints(this, settings.addresses());
        keeper = new Keeper(this);
        watches = new Watches(this);
        sentinels = new Sentinels(this);
        reach = new Reach(this);
        shutdown = new Shutdown(this);
    }

    /** A positive random number. */
    static long randomId() {
        return RANDOM.nextLong(1, Long.MAX_VALUE);
    }

    long timeoutMs() {
        return settings.timeoutMs();
    }

    /** An attempt leaves time for two other members. These may also be behind a single endpoint. */
    long attemptMs() {
        return attemptMs(timeoutMs());
    }

    long attemptMs(long callMs) {
        long leastMs = settings.addresses().size() == 1 ? Math.min(callMs, ONLY_ENDPOINT_MS) : 1;
        return Math.max(leastMs, callMs * 2 / 5);
    }

    /** The limit of a handshake or login. It may outlast one caller, so that it succeeds for the next. */
    long preparationMs() {
        return Math.max(timeoutMs(), 5000);
    }

    /** Returns true if the client has not yet warned of the last run of this job. */
    synchronized boolean mayWarnOfLastRun(String job) {
        boolean isNew = warnedOfLastRuns.add(job);
        if (warnedOfLastRuns.size() > WARNED_JOBS_MAX) {
            warnedOfLastRuns.remove(warnedOfLastRuns.iterator().next());
        }
        return isNew;
    }

    boolean isClosed() {
        return closed;
    }

    boolean isStopping() {
        return stopping;
    }

    boolean isClosing() {
        return closing;
    }

    /** Returns false if the client is closing. The caller must then end the resource itself. */
    synchronized boolean adopt(Resource resource) {
        return !stopping && resources.add(resource);
    }

    synchronized void forget(Resource resource) {
        resources.remove(resource);
    }

    synchronized <R> List<R> all(Class<R> type) {
        return resources.stream().filter(type::isInstance).map(type::cast).toList();
    }

    /** Starts a resource on the loop, and waits until it is ready. After a failure, the resource is shut down. */
    void open(Resource resource, Runnable start, CompletableFuture<?> ready) {
        synchronized (this) {
            if (stopping) {
                throw Failure.CLOSED.exception();
            }
            resources.add(resource);
            // Inside the lock, so that the start precedes a shut-down on the loop.
            loop.run(start);
        }
        try {
            await(ready, failure -> ready.completeExceptionally(failure.thrown()));
        } catch (QuorateException error) {
            resource.shutDown();
            throw error;
        }
    }

    /**
     * Like {@link #open}, with the timeout of a call, which counts only time without a transfer.
     *
     * @param useCopy makes the resource ready during an outage, on the loop. Null without a copy. It returns false if
     *     the copy is from another cluster.
     */
    void load(
            Resource resource,
            Runnable start,
            CompletableFuture<?> ready,
            Supplier<Failure> last,
            Predicate<Failure> useCopy) {
        Runnable giveUp = () -> {
            Failure failure = Failure.timedOut(timeoutMs(), last.get());
            reach.gaveUp(failure);
            if (useCopy == null || !failure.isOutage()) {
                ready.completeExceptionally(failure.thrown());
            } else if (!useCopy.test(failure)) {
                ready.completeExceptionally(
                        failure.saying(failure.message() + Copy.FOREIGN).thrown());
            }
        };
        Runnable begin = () -> {
            start.run();
            Failure outage = reach.outage();
            if (useCopy == null || outage == null || !outage.isOutage() || !useCopy.test(outage)) {
                afterStall(timeoutMs(), ready, giveUp);
            }
        };
        open(resource, begin, ready);
    }

    private void afterStall(long delayMs, CompletableFuture<?> ready, Runnable giveUp) {
        Future<?> timer = transport.after(delayMs, () -> {
            long leftMs = timeoutMs() - endpoints.sinceTransferMs();
            if (leftMs > 0) {
                afterStall(leftMs, ready, giveUp);
            } else if (!ready.isDone()) {
                giveUp.run();
            }
        });
        when(ready, (value, error) -> timer.cancel(false));
    }

    /** Makes closing wait for this work. It fails if the client ends first. */
    @SuppressWarnings("CollectionUndefinedEquality") // Futures are equal only to themselves.
    void track(CompletableFuture<?> work) {
        tracked.add(work);
        when(work, (value, error) -> tracked.remove(work));
        if (closed) {
            work.completeExceptionally(Failure.CLOSED.thrown());
        }
    }

    /** Repeats a clean-up in the background until the lease has expired, which has the same effect. */
    void cleanUp(Supplier<Call<?, ?>> call, long ttlMs) {
        var done = new CompletableFuture<Void>();
        track(done);
        cleanUp(call, Loop.nowMs() + ttlMs, done);
    }

    private void cleanUp(Supplier<Call<?, ?>> call, long untilMs, CompletableFuture<Void> done) {
        when(call.get().start().result, (answer, error) -> {
            if (error != null && Failure.of(error).isTemporary() && Loop.nowMs() < untilMs) {
                var unused = loop.after(CLEAN_UP_PAUSE_MS, () -> cleanUp(call, untilMs, done));
            } else {
                done.complete(null);
            }
        });
    }

    /** Waits for a result. An interrupt calls {@code abort}, which must complete the future soon. */
    static <T> T await(CompletableFuture<T> future, Consumer<Failure> abort) {
        try {
            return future.get();
        } catch (ExecutionException failed) {
            throw Failure.exception(failed.getCause());
        } catch (InterruptedException interrupted) {
            abort.accept(Failure.INTERRUPTED);
            Thread.currentThread().interrupt();
            return join(future);
        }
    }

    /** Waits in spite of interrupts, so that an interrupted worker still releases its lock. */
    static <T> T join(CompletableFuture<T> future) {
        try {
            return future.join();
        } catch (CompletionException failed) {
            throw Failure.exception(failed);
        }
    }

    /**
     * The future for a user, which completes on a callback thread. If the user completes it first, by a cancel or a
     * timeout, {@code abort} stops the work, and {@code unclaimed} gets a result that came anyway.
     */
    <A, T> CompletableFuture<T> publish(
            CompletableFuture<A> inner, Function<A, T> convert, Consumer<Failure> abort, Consumer<A> unclaimed) {
        var outer = new CompletableFuture<T>();
        when(outer, (value, error) -> {
            if (!inner.isDone()) {
                abort.accept(Failure.INTERRUPTED);
            }
        });
        Runnable deliver = () -> {
            try {
                A answer = join(inner);
                if (!outer.complete(convert.apply(answer))) {
                    unclaimed.accept(answer);
                }
            } catch (RuntimeException error) {
                outer.completeExceptionally(error);
            }
        };
        when(inner, (value, error) -> loop.callback(deliver));
        return outer;
    }

    /** Like {@code whenComplete}, but a bug in the action is logged instead of lost. */
    static <T> void when(CompletableFuture<T> future, BiConsumer<T, Throwable> action) {
        var unused = future.handle((value, error) -> {
            try {
                action.accept(value, error);
            } catch (RuntimeException | Error bug) {
                Log.error("a task of the Quorate client has failed", bug);
            }
            return null;
        });
    }

    /** Runs the action on the loop. */
    <T> void then(CompletableFuture<T> future, BiConsumer<T, Throwable> action) {
        when(future, (value, error) -> loop.run(() -> action.accept(value, error)));
    }

    /** Starts a step, unless the slot has a running one. Concurrent callers share its result. */
    static <T> CompletableFuture<T> shared(
            AtomicReference<CompletableFuture<T>> slot, Supplier<CompletableFuture<T>> start) {
        var own = new CompletableFuture<T>();
        CompletableFuture<T> running = slot.compareAndExchange(null, own);
        if (running != null) {
            return running;
        }
        when(start.get(), (value, error) -> {
            slot.set(null);
            settle(own, value, error);
        });
        return own;
    }

    /** Like {@code source.copy()}, but a long-lived source forgets a copy that the user cancels or lets time out. */
    static <T> CompletableFuture<T> copy(CompletableFuture<T> source) {
        var copy = new CompletableFuture<T>();
        // Only anyOf removes its dependent from the sources that are still incomplete.
        when(CompletableFuture.anyOf(source, copy), (first, firstError) -> {
            if (source.isDone()) {
                when(source.copy(), (value, error) -> settle(copy, value, error));
            }
        });
        return copy;
    }

    static <T> void settle(CompletableFuture<T> future, T value, Throwable error) {
        if (error == null) {
            future.complete(value);
        } else {
            future.completeExceptionally(error);
        }
    }

    synchronized void refuseResources() {
        stopping = true;
    }

    void refuseCalls() {
        closing = true;
    }

    private void completeInOutage(CompletableFuture<Void> timeUp) {
        var unused = loop.after(OUTAGE_WAIT_MS, () -> {
            if (reach.outage() == null) {
                completeInOutage(timeUp);
            } else {
                timeUp.complete(null);
            }
        });
    }

    void awaitTracked(long limitMs) {
        var timeUp = new CompletableFuture<Void>();
        var unused = loop.after(limitMs, () -> timeUp.complete(null));
        completeInOutage(timeUp);
        do {
            var all = CompletableFuture.allOf(tracked.toArray(CompletableFuture<?>[]::new));
            // A task on the loop may track further work.
            var settled = new CompletableFuture<Void>();
            then(all, (value, error) -> settled.complete(null));
            CompletableFuture.anyOf(settled, timeUp).join();
        } while (!timeUp.isDone() && !tracked.isEmpty());
    }

    void disconnect() {
        closed = true;
        calls.forEach(call -> call.abort(Failure.CLOSED));
        tracked.forEach(work -> work.completeExceptionally(Failure.CLOSED.thrown()));
        endpoints.close();
        transport.close();
    }
}
