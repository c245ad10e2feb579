package quorate;

import quorate.internal.v1.GetRequest;
import quorate.internal.v1.TxnOp;

/** An operation of a {@link Txn}: a {@link Put}, a {@link Delete} or a {@link #get}. It is immutable. */
public abstract sealed class Op permits Put, Delete, Op.Get {
    static final class Get extends Op {
        private final GetRequest request;

        private Get(GetRequest request) {
            super(null);
            this.request = request;
        }

        @Override
        TxnOp inTxn() {
            return TxnOp.newBuilder().setGet(request).build();
        }
    }

    /** The id of the write that this one repeats, or null. */
    final WriteId repeats;

    Op(WriteId repeats) {
        this.repeats = repeats;
    }

    /** Reads a key inside a transaction. The result is in {@link Txn.Result#reads}. */
    public static Op get(String key) {
        return new Get(GetRequest.newBuilder().setKey(Arguments.utf8(key)).build());
    }

    abstract TxnOp inTxn();
}
