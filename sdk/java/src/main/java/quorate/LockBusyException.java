package quorate;

/** The lock or election had another holder until the wait ended. */
public final class LockBusyException extends QuorateException {
    private static final long serialVersionUID = 1;

    LockBusyException(Failure failure, WriteId writeId) {
        super(failure, writeId);
    }
}
