package quorate;

/**
 * The id of one write. The cluster applies a write with this id only once, so the caller can repeat it after an unknown
 * outcome. Use it only for the unchanged request, and with the client that it came from.
 *
 * @see QuorateException#writeId
 * @see Put#repeat
 */
public final class WriteId {
    final long client;
    final long sequence;

    /** Never changes. With a newer index, the cluster could apply a write again that it has forgotten. */
    final long seenLogIndex;

    WriteId(long client, long sequence, long seenLogIndex) {
        this.client = client;
        this.sequence = sequence;
        this.seenLogIndex = seenLogIndex;
    }

    @Override
    public String toString() {
        return Long.toHexString(client) + "/" + sequence;
    }
}
