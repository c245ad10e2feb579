package quorate;

import java.util.List;
import java.util.Objects;
import java.util.Optional;
import java.util.function.Consumer;
import quorate.internal.v1.WatchResponse;

/**
 * A key or a subtree as a value of the caller's type. It always has a valid value, made from one whole revision.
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
        /** Returns the value, or throws if the keys are invalid. */
        T parse(Fields fields) throws Exception;
    }

    /**
     * A valid value.
     *
     * @param <T> the type of the value
     * @param value the result of the parser
     * @param revision the revision of the store that the value shows
     * @param keys the whole keys that differ from the valid tree before, in order
     */
    public record Change<T>(T value, long revision, List<String> keys) {}

    /**
     * A tree that the parser has refused.
     *
     * @param revision the revision of the tree
     * @param keys the whole keys that differ from the last valid tree, in order
     * @param cause what the parser has thrown
     */
    public record Invalid(long revision, List<String> keys, Exception cause) {}

    private final String path;
    private final Parser<T> parser;
    private final Cache cache;
    private final Listeners<Change<T>> changes;
    private final Listeners<Invalid> refusals;
    private volatile Change<T> current;
    private volatile Invalid invalid;

    // After the constructor, only the listener of the cache writes these.
    private volatile Tree valid = Tree.of(WatchResponse.getDefaultInstance());
    private Tree seen;
    private boolean warnedOfCluster;

    Config(Core core, String path, Parser<T> parser) {
        this.path = path;
        this.parser = Objects.requireNonNull(parser);
        changes = new Listeners<>(core.loop, () -> current, false);
        refusals = new Listeners<>(core.loop, () -> invalid, false);
        var copy = new Copy(core, "config", Arguments.utf8(path));
        cache = new Cache(core, path, copy, false);
        try {
            begin(copy);
        } catch (RuntimeException | Error error) {
            cache.close();
            throw error;
        }
        copy.flush();
        cache.onChange(this::update);
    }

    /** Returns the last valid value, without a call. */
    public T get() {
        return current.value();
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

    /** Calls the listener with the present value, and with each later one. Quick changes may come as one. */
    public void onChange(Consumer<? super Change<T>> listener) {
        changes.add(listener);
    }

    /** Calls the listener once for each invalid tree, also for the present one. */
    public void onInvalid(Consumer<? super Invalid> listener) {
        refusals.add(listener);
    }

    /** Stops following the store. The last value stays readable. */
    @Override
    public void close() {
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
            refuse(cause);
        });
    }

    private void update(Tree tree) {
        boolean isNew =
                tree.clusterId != seen.clusterId || !tree.differences(seen).isEmpty();
        seen = tree;
        if (tree.differences(valid).isEmpty()) {
            // A restore gives the same keys a new cluster id, which the copy needs too.
            if (tree.clusterId != valid.clusterId) {
                cache.store(tree);
                keep(tree);
            }
            invalid = null;
        } else if (isNew) {
            accept(tree).ifPresent(this::refuse);
        }
    }

    /** Makes the tree the present value, or returns the exception of the parser. */
    private Optional<Exception> accept(Tree tree) {
        T value;
        try {
            value = parser.parse(new Fields(path, tree));
        } catch (Exception cause) {
            return Optional.of(cause);
        }
        cache.store(tree);
        invalid = null;
        current = new Change<>(value, tree.revision(), tree.differences(valid));
        keep(tree);
        changes.changed();
        return Optional.empty();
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

    private void refuse(Exception cause) {
        if (seen.clusterId != valid.clusterId && !warnedOfCluster) {
            warnedOfCluster = true;
            Log.warn("%s", foreign().message());
        }
        Log.warn("%s; the last valid value stays in use", describe(cause));
        invalid = new Invalid(seen.revision(), seen.differences(valid), cause);
        refusals.changed();
    }

    /** The message of a foreign exception may quote a secret value, so only its class appears. */
    private String describe(Exception cause) {
        String why = cause instanceof Fields.WrongField
                ? cause.getMessage()
                : "the parser has thrown " + cause.getClass().getName();
        return "invalid configuration at " + path + " with the keys " + seen.differences(valid) + ": " + why;
    }
}
