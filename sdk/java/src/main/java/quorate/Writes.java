package quorate;

import java.util.concurrent.CompletableFuture;
import quorate.internal.v1.DeleteResponse;
import quorate.internal.v1.Fence;
import quorate.internal.v1.KvGrpc;
import quorate.internal.v1.PutResponse;
import quorate.internal.v1.TxnResponse;

/**
 * The writes of a client or of a guard. The cluster applies each call at most once, however often the library sends it.
 * The writes of a {@link Guard} are fenced: after a loss, they change nothing and throw {@link LockLostException}.
 *
 * <p>A cancel of a future or an interrupt stops the retries, but a request that was sent may still be applied.
 */
public abstract sealed class Writes permits Quorate, Guard {
    final Core core;

    /** Null for a client, whose writes have no fence. */
    final Hold hold;

    Writes(Core core, Hold hold) {
        this.core = core;
        this.hold = hold;
    }

    /** Writes text as UTF-8. */
    public final Put.Result put(String key, String value) {
        return put(Put.of(key, value));
    }

    /** Writes bytes. */
    public final Put.Result put(String key, byte[] value) {
        return put(Put.of(key, value));
    }

    /** Writes a key with a condition, a lease or a TTL. */
    public final Put.Result put(Put put) {
        return result(call(put).await());
    }

    /** Like {@link #put(Put)}, without blocking. */
    public final CompletableFuture<Put.Result> putAsync(Put put) {
        return call(put).async(Writes::result);
    }

    /** Deletes one key. A missing key is not an error. */
    public final Delete.Result delete(String key) {
        return delete(Delete.key(key));
    }

    /** Deletes a subtree, or a key with a condition. */
    public final Delete.Result delete(Delete delete) {
        return result(call(delete).await());
    }

    /** Like {@link #delete(Delete)}, without blocking. */
    public final CompletableFuture<Delete.Result> deleteAsync(Delete delete) {
        return call(delete).async(Writes::result);
    }

    /** Runs a transaction. If a guard is lost, neither list of operations runs. */
    public final Txn.Result txn(Txn txn) {
        return Txn.Result.of(call(txn).await());
    }

    /** Like {@link #txn}, without blocking. */
    public final CompletableFuture<Txn.Result> txnAsync(Txn txn) {
        return call(txn).async(Txn.Result::of);
    }

    private Call<?, PutResponse> call(Put put) {
        var request = hold == null
                ? put.request
                : put.request.toBuilder().setFence(fence()).build();
        return guarded(
                Call.write(
                        core,
                        KvGrpc.getPutMethod(),
                        id -> request.toBuilder().setId(id).build(),
                        PutResponse::getLogIndex),
                put.repeats);
    }

    private Call<?, DeleteResponse> call(Delete delete) {
        var request = hold == null
                ? delete.request
                : delete.request.toBuilder().setFence(fence()).build();
        return guarded(
                Call.write(
                        core,
                        KvGrpc.getDeleteMethod(),
                        id -> request.toBuilder().setId(id).build(),
                        DeleteResponse::getLogIndex),
                delete.repeats);
    }

    private Call<?, TxnResponse> call(Txn txn) {
        var request = hold == null
                ? txn.request
                : txn.request.toBuilder().setFence(fence()).build();
        return guarded(
                Call.write(
                        core,
                        KvGrpc.getTxnMethod(),
                        id -> request.toBuilder().setId(id).build(),
                        TxnResponse::getLogIndex),
                txn.repeats);
    }

    /** Why a fenced write must not be sent, or null. */
    Failure fenceLoss() {
        return hold.loss();
    }

    private Fence fence() {
        return Fence.newBuilder()
                .setKey(hold.key.name())
                .setToken(hold.key.token())
                .build();
    }

    final <A> Call<?, A> guarded(Call<?, A> call, WriteId repeats) {
        call.repeating(repeats);
        if (hold != null) {
            Failure loss = fenceLoss();
            // Only the cluster knows whether a repeated write was applied before the loss.
            if (loss != null && repeats == null) {
                call.abort(loss);
            }
            // After the abort, because the refusal of a closed guard must not end a hold that others share.
            call.onFailure(failure -> {
                if (failure.reason() == Reason.LOCK_LOST) {
                    hold.lose("the cluster has refused a fenced write");
                }
            });
        }
        return call;
    }

    private static Put.Result result(PutResponse answer) {
        return new Put.Result(answer.getHeader().getRevision(), answer.getKey().toStringUtf8());
    }

    private static Delete.Result result(DeleteResponse answer) {
        return new Delete.Result(answer.getHeader().getRevision(), answer.getDeleted());
    }
}
