package quorate;

import java.time.Duration;
import java.util.Objects;
import quorate.internal.google.protobuf.ByteString;
import quorate.internal.v1.Expect;
import quorate.internal.v1.PutRequest;
import quorate.internal.v1.TxnOp;

/**
 * A write of one key. Each method returns a changed copy. A condition that does not hold fails with {@link
 * Reason#PRECONDITION}.
 *
 * <pre>{@code
 * q.put(Put.of("/config/pool", "30").ifModRevision(read.modRevision()));
 * }</pre>
 */
public final class Put extends Op {
    /**
     * The outcome of a put.
     *
     * @param revision the revision of the write
     * @param key the written key, which the cluster names in a {@link Put#sequential} put
     */
    public record Result(long revision, String key) {}

    final PutRequest request;

    private Put(PutRequest.Builder request, WriteId repeats) {
        super(repeats);
        this.request = request.build();
    }

    /** Writes text as UTF-8. */
    public static Put of(String key, String value) {
        return of(key, Arguments.utf8(value));
    }

    /** Writes bytes. */
    public static Put of(String key, byte[] value) {
        return of(key, ByteString.copyFrom(value));
    }

    private static Put of(String key, ByteString value) {
        return new Put(PutRequest.newBuilder().setKey(Arguments.utf8(key)).setValue(value), null);
    }

    /** Requires that the key does not exist. This replaces an earlier condition. */
    public Put ifAbsent() {
        return expecting(Expect.newBuilder().setAbsent(true));
    }

    /** Requires that the key exists. This replaces an earlier condition. */
    public Put ifPresent() {
        return expecting(Expect.newBuilder().setPresent(true));
    }

    /** Requires that this revision wrote the key last. This replaces an earlier condition. */
    public Put ifModRevision(long revision) {
        return expecting(Expect.newBuilder().setModRevision(revision));
    }

    /** Deletes the key after this time, at least 500 ms. This replaces a lease. */
    public Put ttl(Duration ttl) {
        return new Put(request.toBuilder().setTtlMs(Arguments.positiveMillis(ttl, "the TTL")), repeats);
    }

    /** Deletes the key when the lease ends. This replaces a TTL. */
    public Put lease(Lease lease) {
        return new Put(request.toBuilder().setLeaseId(lease.id()), repeats);
    }

    /** Lets the key keep its lease or TTL. Otherwise a put removes it. */
    public Put keepLease() {
        return new Put(request.toBuilder().setKeepLease(true), repeats);
    }

    /** Treats the key as a directory, and creates a child with its next sequence number. */
    public Put sequential() {
        return new Put(request.toBuilder().setSequential(true), repeats);
    }

    /** Repeats this put after an unknown outcome. The cluster applies it only if no earlier attempt was applied. */
    public Put repeat(WriteId id) {
        return new Put(request.toBuilder(), Objects.requireNonNull(id));
    }

    private Put expecting(Expect.Builder expect) {
        return new Put(request.toBuilder().setExpect(expect), repeats);
    }

    @Override
    TxnOp inTxn() {
        return TxnOp.newBuilder().setPut(request).build();
    }
}
