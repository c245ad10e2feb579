package quorate;

import java.util.Optional;

/**
 * The failure of a call. The library has already repeated the call as long as that was safe and its timeout allowed.
 * {@link #kind} says what to do next.
 */
public sealed class QuorateException extends RuntimeException permits LockBusyException, LockLostException {
    private static final long serialVersionUID = 1;

    /** What the caller should do. */
    public enum Kind {
        /** Nothing was written, and the cause is temporary. Repeat the call later. */
        RETRY,
        /** The write may have been applied. Repeat it with {@link QuorateException#writeId}. Without an id, read first. */
        RETRY_SAME_ID,
        /** Change the request or the credentials, or read again the data that the request was based on. */
        FIX_REQUEST,
        /** The lease, lock or leadership is lost. Stop the work that it protects, and get a new one. */
        REACQUIRE,
        /** Neither waiting nor another request helps. */
        GIVE_UP
    }

    /** Whether a write was applied. */
    public enum Happened {
        /** The write was not applied, or the call was a read. */
        NO,
        /** The write was applied. */
        YES,
        /** The write may have been applied, or may still be applied. */
        UNKNOWN
    }

    /** The next step for the caller. */
    private final Kind kind;

    /** Null if no member has named a reason. */
    private final Reason reason;

    /** The outcome over all attempts. */
    private final Happened happened;

    private final transient WriteId writeId;
    final transient Failure failure;

    QuorateException(Failure failure, WriteId writeId) {
        super(failure.message(), failure.cause());
        this.kind = failure.kind();
        this.reason = failure.reason();
        this.happened = failure.happened();
        this.writeId = writeId;
        this.failure = failure;
    }

    /** Returns what the caller should do. */
    public Kind kind() {
        return kind;
    }

    /** Returns the cause. It is empty if no member has answered. */
    public Optional<Reason> reason() {
        return Optional.ofNullable(reason);
    }

    /** Returns whether the write was applied by any attempt. */
    public Happened happened() {
        return happened;
    }

    /** Returns the id with which this client can repeat the write safely. It is empty after a final refusal. */
    public Optional<WriteId> writeId() {
        return Optional.ofNullable(writeId);
    }
}
