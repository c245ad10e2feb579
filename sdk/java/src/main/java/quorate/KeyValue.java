package quorate;

import java.time.Instant;

/** One version of a key. It is immutable. */
public final class KeyValue {
    final quorate.internal.v1.KeyValue wire;

    KeyValue(quorate.internal.v1.KeyValue wire) {
        this.wire = wire;
    }

    /** Returns the key. Bytes that are not UTF-8 become replacement characters. */
    public String key() {
        return wire.getKey().toStringUtf8();
    }

    /** Returns a copy of the value. */
    public byte[] value() {
        return wire.getValue().toByteArray();
    }

    /** Returns the value, decoded as UTF-8. */
    public String text() {
        return wire.getValue().toStringUtf8();
    }

    /** Returns the revision that created the key. */
    public long createRevision() {
        return wire.getCreateRevision();
    }

    /** Returns the revision that wrote the key last. */
    public long modRevision() {
        return wire.getModRevision();
    }

    /** Returns the number of writes since the key was created, starting at 1. */
    public long version() {
        return wire.getVersion();
    }

    /** Returns the id of the lease that owns the key, or 0. */
    public long leaseId() {
        return wire.getLeaseId();
    }

    /** Returns the time of the last write, by the clock of the leader. */
    public Instant modified() {
        return Instant.ofEpochMilli(wire.getModifiedUnixMs());
    }

    @Override
    public boolean equals(Object other) {
        return other instanceof KeyValue that && wire.equals(that.wire);
    }

    @Override
    public int hashCode() {
        return wire.hashCode();
    }

    /** Leaves out the value, which may be a secret. */
    @Override
    public String toString() {
        return key() + "@" + modRevision();
    }
}
