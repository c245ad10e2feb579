package quorate;

/** The lock or leadership is lost. Another holder may have run since. */
public final class LockLostException extends QuorateException {
    private static final long serialVersionUID = 1;

    LockLostException(Failure failure, WriteId writeId) {
        super(failure, writeId);
    }
}
