package quorate;

/** The leader of an election. It is immutable. */
public final class Leader {
    private final quorate.internal.v1.Leader wire;

    Leader(quorate.internal.v1.Leader wire) {
        this.wire = wire;
    }

    /** Returns the term, which is the {@link Guard#token} of the leadership. */
    public long term() {
        return wire.getTerm();
    }

    /** Returns a copy of the leader's value. */
    public byte[] value() {
        return wire.getValue().toByteArray();
    }

    /** Returns the leader's value, decoded as UTF-8. */
    public String text() {
        return wire.getValue().toStringUtf8();
    }

    @Override
    public boolean equals(Object other) {
        return other instanceof Leader that && wire.equals(that.wire);
    }

    @Override
    public int hashCode() {
        return wire.hashCode();
    }

    @Override
    public String toString() {
        return text() + " in term " + term();
    }
}
