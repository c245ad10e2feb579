package quorate;

import java.util.List;
import java.util.Objects;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.Consumer;
import quorate.internal.v1.ReadRequest;
import quorate.internal.v1.WatchResponse;

/**
 * A key or a subtree as a value of the caller's type. It always has a valid value, made from one whole revision.
 * The keys of locks, elections and jobs are no part of it.
 *
 * <p>It is also a reader: {@code quorate readers} shows its verdicts, and {@code quorate rollout} may offer it a candidate.
 * A valid candidate is the value until the rollout ends, the program refuses it, or no member confirms it any longer.
 *
 * @param <T> the type of the value, which should be immutable
 */
public final class Config<T> implements AutoCloseable {
    /**
     * Makes the value from the keys.
     *
     * @param <T> the type of the value
     */
    @FunctionalInterface
    public interface Parser<T> {
        /** Returns the value, or throws if the keys are invalid. An {@link InvalidConfigException} can say why. */
        T parse(Fields fields) throws Exception;
    }

    /**
     * A valid value.
     *
     * @param <T> the type of the value
     * @param value the result of the parser
     * @param revision the revision of the store that the value shows. A candidate has the revision of the tree that it changes
     * @param keys the whole keys that differ from the value that the listener saw last, in order
     */
    public record Change<T>(T value, long revision, List<String> keys) {
        /** Leaves out the value, which may have opened secrets. */
        @Override
        public String toString() {
            return "Change[revision=" + revision + ", keys=" + keys + "]";
        }
    }

    /**
     * A tree that the parser has refused.
     *
     * @param revision the revision of the tree
     * @param keys the whole keys that differ from the last valid tree, in order
     * @param cause what the parser has thrown. Once a sealed value was opened, it has no foreign message and no cause
     */
    public record Invalid(long revision, List<String> keys, Exception cause) {}

    /** One published value. It is equal only to itself, because a listener must also try a repeated candidate. */
    private static final class Version<T> {
        final Change<T> change;
        final Tree tree;

        Version(Change<T> change, Tree tree) {
            this.change = change;
            this.tree = tree;
        }
    }

    /** A key may reach the identity file after its sealed value. Such a tree is parsed again after this pause. */
    private static final long RETRY_MS = 2000;

    private final Loop loop;
    private final String path;
    private final Seals seals;
    private final Parser<T> parser;
    private final Cache cache;
    private final Reader reader;
    private final Listeners<Version<T>> changes;
    private final Listeners<Invalid> refusals;
    private volatile Version<T> current;
    private volatile Invalid invalid;
    private volatile boolean isCandidate;

    /** After the constructor, each write of a field holds this lock. So the parser never runs twice at once. */
    private final Object judging = new Object();

    private volatile Tree valid = Tree.of(WatchResponse.getDefaultInstance());
    private T validValue;
    private Tree seen;
    private boolean warnedOfCluster;

    /** The keys of {@link #current}: those of {@link #valid}, or of a candidate. */
    private Tree published = valid;

    private Reader.Offer offer = Reader.Offer.NONE;

    /** The last refused candidate. It stays refused if it expires and returns. */
    private long refusedId;

    private String candidateFault = "";

    /** Completes when the listeners have returned from the last candidate. Until then, the reader does not accept it. */
    private CompletableFuture<Void> applied = CompletableFuture.completedFuture(null);

    /** Null unless the stored tree waits for an identity. */
    private volatile Future<?> retry;

    private volatile boolean closed;

    Config(Core core, String path, String name, Parser<T> parser) {
        Reader.checkName(name);
        loop = core.loop;
        this.path = path;
        seals = new Seals(core.settings.identityFile());
        this.parser = Objects.requireNonNull(parser);
        changes = new Listeners<>(core.loop, () -> current, true);
        refusals = new Listeners<>(core.loop, () -> invalid, false);
        var copy = new Copy(core, "config", Arguments.utf8(path));
        cache = new Cache(core, path, copy, Cache.Role.TYPED);
        reader = new Reader(core, cache, path, name);
        try {
            begin(copy);
            choose();
            report();
        } catch (RuntimeException | Error error) {
            cache.close();
            throw error;
        }
        copy.flush();
        cache.onChange(this::update);
        reader.offers.add(this::consider);
        reader.open();
    }

    /** Returns the last valid value, without a call. */
    public T get() {
        return current.change.value();
    }

    /** Returns true while the value is the candidate of a rollout, which may still be withdrawn. */
    public boolean isCandidate() {
        return isCandidate;
    }

    /** Returns the refusal as long as the keys in the cluster are invalid. */
    public Optional<Invalid> invalid() {
        return Optional.ofNullable(invalid);
    }

    /**
     * Returns true while the value may be out of date: in an outage, after a refusal, or while it is from another cluster
     * than the one that answers.
     */
    public boolean isStale() {
        return cache.isStale() || isForeign();
    }

    /** Returns the cause of {@link #isStale}. */
    public Optional<QuorateException> staleCause() {
        return cache.staleCause().or(() -> isForeign() ? Optional.of(foreign().exception()) : Optional.empty());
    }

    /**
     * Calls the listener with the present value, and with each later one. A slow listener skips to the newest. A rollout
     * waits until the listener has returned from its candidate, and an exception refuses that candidate.
     */
    public void onChange(Consumer<? super Change<T>> listener) {
        Objects.requireNonNull(listener);
        var last = new AtomicReference<Tree>();
        changes.add(version -> {
            Tree before = last.getAndSet(version.tree);
            Change<T> change = version.change;
            try {
                listener.accept(
                        before == null
                                ? change
                                : new Change<>(change.value(), change.revision(), version.tree.differences(before)));
            } catch (Throwable error) {
                synchronized (judging) {
                    // A slow call may fail after its value has been replaced.
                    if (version.equals(current)) {
                        refuse("a listener has thrown " + error.getClass().getName());
                    }
                }
                throw error;
            }
        });
    }

    /**
     * Refuses the candidate, also after it was accepted, and so sends its rollout back. The last valid value returns at
     * once, and listeners get it. Without a candidate, this does nothing.
     *
     * @param reason operators see its first 256 bytes, so it must not quote secrets. It may be null
     */
    public void refuse(String reason) {
        synchronized (judging) {
            if (isCandidate) {
                noteRefusal(published, reason == null || reason.isEmpty() ? "the program has given no reason" : reason);
                choose();
                report();
            }
        }
    }

    /** Calls the listener once for each invalid tree, also for the present one. A slow listener misses older ones. */
    public void onInvalid(Consumer<? super Invalid> listener) {
        refusals.add(listener);
    }

    /** Stops following the store. The last value stays readable. */
    @Override
    public void close() {
        closed = true;
        cancelRetry();
        reader.close();
        cache.close();
    }

    private void begin(Copy copy) {
        seen = cache.snapshot();
        accept(seen).ifPresent(cause -> {
            WatchResponse stored = copy.read(WatchResponse.parser());
            boolean isForeign = stored != null && copy.isForeign(stored.getHeader(), seen.clusterId, path);
            if (stored == null || isForeign || accept(Tree.of(stored)).isPresent()) {
                throw new Failure(
                                Failure.Nature.FINAL,
                                QuorateException.Kind.FIX_REQUEST,
                                Reason.INVALID_ARGUMENT,
                                QuorateException.Happened.NO,
                                describe(cause) + (isForeign ? Copy.FOREIGN : ""),
                                0,
                                cause)
                        .exception();
            }
            refuseTree(cause);
        });
    }

    private void update(Tree tree) {
        synchronized (judging) {
            boolean isNew =
                    tree.clusterId != seen.clusterId || !tree.differences(seen).isEmpty();
            seen = tree;
            if (tree.differences(valid).isEmpty()) {
                // A restore gives the same keys a new cluster id, which the copy needs too.
                if (tree.clusterId != valid.clusterId) {
                    cache.store(tree);
                }
                keep(tree);
                invalid = null;
            } else if (isNew) {
                accept(tree).ifPresent(this::refuseTree);
            }
            if (isNew) {
                choose();
            }
            report();
            planRetry();
        }
    }

    private boolean awaitsIdentity() {
        return !closed && invalid != null && Seals.awaitsIdentity(invalid.cause());
    }

    private void planRetry() {
        if (retry == null && awaitsIdentity()) {
            retry = loop.after(RETRY_MS, () -> loop.callback(this::parseAgain));
        }
        // This check comes last, because closing does not take the lock.
        if (!awaitsIdentity()) {
            cancelRetry();
        }
    }

    private void cancelRetry() {
        Future<?> planned = retry;
        retry = null;
        if (planned != null) {
            planned.cancel(false);
        }
    }

    private void parseAgain() {
        synchronized (judging) {
            cancelRetry();
            if (awaitsIdentity()) {
                String known = fault(invalid.cause());
                accept(seen).filter(cause -> !fault(cause).equals(known)).ifPresent(this::refuseTree);
                if (invalid == null) {
                    choose();
                }
                report();
                planRetry();
            }
        }
    }

    private void consider(Reader.Offer next) {
        synchronized (judging) {
            if (next.id() != offer.id()) {
                offer = next;
                choose();
                report();
            }
        }
    }

    /** Publishes the candidate if there is a valid one, and otherwise the last valid tree. */
    private void choose() {
        if (offer.id() != 0 && offer.id() != refusedId) {
            Tree candidate = seen.with(offer.changes());
            try {
                publish(parse(candidate, true), candidate, true);
                return;
            } catch (Exception cause) {
                noteRefusal(candidate, fault(cause));
            }
        }
        publish(validValue, valid, false);
    }

    private void noteRefusal(Tree candidate, String fault) {
        refusedId = offer.id();
        candidateFault = Arguments.cut(fault, Reader.FAULT_BYTES_MAX);
        Log.warn("refused candidate for %s with the keys %s: %s", path, candidate.differences(seen), fault);
    }

    private void publish(T value, Tree tree, boolean ofCandidate) {
        List<String> keys = tree.differences(published);
        published = tree;
        seals.keepOnly(valid, tree);
        isCandidate = ofCandidate;
        if (current == null || !keys.isEmpty()) {
            current = new Version<>(new Change<>(value, tree.revision(), keys), tree);
            changes.changed();
            if (ofCandidate) {
                reportAfterListeners();
            }
        }
    }

    private void reportAfterListeners() {
        applied = changes.drained();
        var unused = applied.thenRun(() -> {
            synchronized (judging) {
                report();
            }
        });
    }

    private void report() {
        // The revision of another cluster would mean nothing to this one.
        var verdicts = ReadRequest.newBuilder().setRevision(valid.clusterId == seen.clusterId ? valid.revision() : 0);
        if (offer.id() == refusedId) {
            verdicts.setCandidateId(refusedId).setCandidateFault(candidateFault);
        } else if (applied.isDone()) {
            verdicts.setCandidateId(offer.id());
        }
        if (invalid != null) {
            verdicts.setRefusedRevision(seen.revision()).setFault(fault(invalid.cause()));
        }
        reader.report(verdicts);
    }

    /** Makes the tree the last valid one, or returns the exception of the parser. */
    private Optional<Exception> accept(Tree tree) {
        try {
            validValue = parse(tree, false);
        } catch (Exception cause) {
            return Optional.of(cause);
        }
        cache.store(tree);
        invalid = null;
        keep(tree);
        return Optional.empty();
    }

    private T parse(Tree tree, boolean ofCandidate) throws Exception {
        try {
            return parser.parse(new Fields(path, tree, ofCandidate, seals));
        } catch (Exception | Error error) {
            if (seals.hasOpened()) {
                // The message and the causes may quote an opened value. The stack trace cannot.
                var safe = new InvalidConfigException(fault(error), Seals.awaitsIdentity(error));
                safe.setStackTrace(error.getStackTrace());
                throw safe;
            }
            throw error;
        }
    }

    private void keep(Tree tree) {
        valid = tree;
        warnedOfCluster = false;
    }

    private boolean isForeign() {
        return valid.clusterId != cache.clusterId();
    }

    private Failure foreign() {
        String text = "the value of " + path + " is from another cluster, and is stale until this one has valid keys";
        return Failure.local(QuorateException.Kind.FIX_REQUEST, Reason.PRECONDITION, text);
    }

    private void refuseTree(Exception cause) {
        if (seen.clusterId != valid.clusterId && !warnedOfCluster) {
            warnedOfCluster = true;
            Log.warn("%s", foreign().message());
        }
        Log.warn("%s; the last valid value stays in use", describe(cause));
        invalid = new Invalid(seen.revision(), seen.differences(valid), cause);
        refusals.changed();
    }

    private String describe(Exception cause) {
        return "invalid configuration at " + path + " with the keys " + seen.differences(valid) + ": " + fault(cause);
    }

    /** Never empty. The message of a foreign exception may quote a secret value, so only its class appears. */
    private static String fault(Throwable cause) {
        String message = cause instanceof InvalidConfigException ? cause.getMessage() : null;
        return message == null || message.isEmpty()
                ? "the parser has thrown " + cause.getClass().getName()
                : message;
    }
}
