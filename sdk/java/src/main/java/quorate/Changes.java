package quorate;

import java.util.List;

/**
 * The changes that one transaction has made to the keys of a watch.
 *
 * @param revision the revision of the transaction
 * @param changes at least one change
 */
public record Changes(long revision, List<Change> changes) {
    /**
     * A put or a delete of one key.
     *
     * @param isDelete whether the key was deleted
     * @param kv the new version. After a delete, it has only the key and the revision.
     */
    public record Change(boolean isDelete, KeyValue kv) {}
}
