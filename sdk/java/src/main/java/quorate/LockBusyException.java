package quorate;

/** The lock or election had another holder until the wait ended. */
public final class LockBusyException extends QuorateException {
    private static final long serialVersionUID = 1;

    /** For a mock of the client. The exception has the kind and the reason of a real one. */
    public LockBusyException(String message) {
        this(Failure.local(Kind.RETRY, Reason.LOCK_BUSY, message), null);
    }

    LockBusyException(Failure failure, WriteId writeId) {
        super(failure, writeId);
    }
}
