package quorate;

import java.util.Arrays;
import java.util.List;
import java.util.Objects;
import java.util.Optional;
import quorate.internal.v1.TxnOp;
import quorate.internal.v1.TxnOpResponse;
import quorate.internal.v1.TxnRequest;
import quorate.internal.v1.TxnResponse;

/**
 * A transaction: conditions, and two lists of operations. All its changes have one revision. Each method returns a
 * changed copy.
 *
 * <pre>{@code
 * q.txn(Txn.when(Compare.absent("/a")).then(Put.of("/a", "1"), Delete.key("/b")).otherwise(Op.get("/a")));
 * }</pre>
 */
public final class Txn {
    /**
     * The outcome of a transaction.
     *
     * @param succeeded whether all conditions held
     * @param revision the revision of the store afterwards
     * @param replayed whether the answer to the applied attempt was lost, so that the cluster has repeated the outcome
     * @param reads the result of each {@link Op#get} that ran. The list is empty if {@code replayed} is true, because the
     *     cluster does not remember values.
     */
    public record Result(boolean succeeded, long revision, boolean replayed, List<Optional<KeyValue>> reads) {
        static Result of(TxnResponse answer) {
            List<Optional<KeyValue>> reads = answer.getResponsesList().stream()
                    .filter(response -> response.hasGet() && !answer.getReplayed())
                    .map(TxnOpResponse::getGet)
                    .map(Reads::found)
                    .toList();
            return new Result(answer.getSucceeded(), answer.getHeader().getRevision(), answer.getReplayed(), reads);
        }
    }

    final TxnRequest request;

    /** The id of the write that this one repeats, or null. */
    final WriteId repeats;

    private Txn(TxnRequest.Builder request, WriteId repeats) {
        this.request = request.build();
        this.repeats = repeats;
    }

    /** Begins a transaction. Without conditions, {@link #then} always runs. */
    public static Txn when(Compare... conditions) {
        var request = TxnRequest.newBuilder();
        Arrays.stream(conditions).forEach(condition -> request.addCompares(condition.wire));
        return new Txn(request, null);
    }

    /** Adds operations that run if all conditions hold. */
    public Txn then(Op... operations) {
        return new Txn(request.toBuilder().addAllThen(wire(operations)), repeats);
    }

    /** Adds operations that run if a condition does not hold. */
    public Txn otherwise(Op... operations) {
        return new Txn(request.toBuilder().addAllOtherwise(wire(operations)), repeats);
    }

    /** Repeats this transaction after an unknown outcome. The cluster applies it only once. */
    public Txn repeat(WriteId id) {
        return new Txn(request.toBuilder(), Objects.requireNonNull(id));
    }

    private static List<TxnOp> wire(Op... operations) {
        if (Arrays.stream(operations).anyMatch(operation -> operation.repeats != null)) {
            throw Failure.invalid(
                    "an operation of a transaction has a write id; call repeat on the transaction instead");
        }
        return Arrays.stream(operations).map(Op::inTxn).toList();
    }
}
