package quorate;

/** The lock or leadership is lost. Another holder may have run since. */
public final class LockLostException extends QuorateException {
    private static final long serialVersionUID = 1;

    /** For a mock of the client. The exception has the kind and the reason of a real one. */
    public LockLostException(String message) {
        this(Failure.local(Kind.REACQUIRE, Reason.LOCK_LOST, message), null);
    }

    LockLostException(Failure failure, WriteId writeId) {
        super(failure, writeId);
    }
}
