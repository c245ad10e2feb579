package quorate;

import java.util.Objects;
import quorate.internal.v1.DeleteRequest;
import quorate.internal.v1.Expect;
import quorate.internal.v1.TxnOp;

/** A delete of at most 10 000 keys. A missing key is not an error. Each method returns a changed copy. */
public final class Delete extends Op {
    /**
     * The outcome of a delete.
     *
     * @param revision the revision of the store afterwards
     * @param deleted the number of deleted keys
     */
    public record Result(long revision, long deleted) {}

    final DeleteRequest request;

    private Delete(DeleteRequest.Builder request, WriteId repeats) {
        super(repeats);
        this.request = request.build();
    }

    /** Deletes one key. */
    public static Delete key(String key) {
        return new Delete(DeleteRequest.newBuilder().setKey(Arguments.utf8(key)), null);
    }

    /** Deletes a path and all paths below it. */
    public static Delete subtree(String path) {
        return new Delete(key(path).request.toBuilder().setScope(DeleteRequest.Scope.SUBTREE), null);
    }

    /** Fails with {@link Reason#PRECONDITION} unless this revision wrote the single key last. */
    public Delete ifModRevision(long revision) {
        return new Delete(request.toBuilder().setExpect(Expect.newBuilder().setModRevision(revision)), repeats);
    }

    /** Repeats this delete after an unknown outcome. The cluster applies it only if no earlier attempt was applied. */
    public Delete repeat(WriteId id) {
        return new Delete(request.toBuilder(), Objects.requireNonNull(id));
    }

    @Override
    TxnOp inTxn() {
        return TxnOp.newBuilder().setDelete(request).build();
    }
}
