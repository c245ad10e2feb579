package quorate;

import quorate.internal.google.protobuf.ByteString;

/** A condition of a {@link Txn}. A missing key has 0 as its version and its revisions, and no value. */
public final class Compare {
    /** How the property of the key relates to the operand. */
    public enum Relation {
        /** Both are the same. */
        EQUAL,
        /** They differ. */
        NOT_EQUAL,
        /** The property is greater than the operand. */
        GREATER,
        /** The property is less than the operand. */
        LESS
    }

    final quorate.internal.v1.Compare wire;

    private Compare(quorate.internal.v1.Compare.Builder wire) {
        this.wire = wire.build();
    }

    /** Holds if the key exists. */
    public static Compare present(String key) {
        return new Compare(on(key, Relation.EQUAL).setExists(true));
    }

    /** Holds if the key does not exist. */
    public static Compare absent(String key) {
        return new Compare(on(key, Relation.EQUAL).setExists(false));
    }

    /** Compares the value with the UTF-8 bytes of a text. It never holds for a missing key. */
    public static Compare value(String key, Relation relation, String value) {
        return new Compare(on(key, relation).setValue(Arguments.utf8(value)));
    }

    /** Compares the value in byte order. It never holds for a missing key. */
    public static Compare value(String key, Relation relation, byte[] value) {
        return new Compare(on(key, relation).setValue(ByteString.copyFrom(value)));
    }

    /** Compares {@link KeyValue#version}. */
    public static Compare version(String key, Relation relation, long version) {
        return new Compare(on(key, relation).setVersion(version));
    }

    /** Compares {@link KeyValue#createRevision}. */
    public static Compare createRevision(String key, Relation relation, long revision) {
        return new Compare(on(key, relation).setCreateRevision(revision));
    }

    /** Compares {@link KeyValue#modRevision}. */
    public static Compare modRevision(String key, Relation relation, long revision) {
        return new Compare(on(key, relation).setModRevision(revision));
    }

    private static quorate.internal.v1.Compare.Builder on(String key, Relation relation) {
        return quorate.internal.v1.Compare.newBuilder()
                .setKey(Arguments.utf8(key))
                .setRelation(quorate.internal.v1.Compare.Relation.valueOf(relation.name()));
    }
}
