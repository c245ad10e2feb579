package quorate;

import java.util.Collection;
import java.util.Collections;
import java.util.List;
import java.util.NoSuchElementException;
import java.util.Optional;
import java.util.TreeSet;
import quorate.internal.google.protobuf.ByteString;
import quorate.internal.v1.Event;
import quorate.internal.v1.Header;
import quorate.internal.v1.WatchResponse;

/** The keys of a {@link Cache} at one revision. It is immutable, and never shows a part of a transaction. */
public final class Tree {
    final long clusterId;
    private final SortedKeys keys;
    private final long revision;
    private final long generation;

    Tree(SortedKeys keys, long clusterId, long revision, long generation) {
        this.keys = keys;
        this.clusterId = clusterId;
        this.revision = revision;
        this.generation = generation;
    }

    static Tree of(WatchResponse copy) {
        SortedKeys keys = SortedKeys.of(copy.getEventsList());
        return new Tree(keys, copy.getHeader().getClusterId(), copy.getHeader().getRevision(), 0);
    }

    WatchResponse toCopy() {
        var copy = WatchResponse.newBuilder()
                .setHeader(Header.newBuilder().setClusterId(clusterId).setRevision(revision));
        keys.forEach(kv -> copy.addEvents(Event.newBuilder().setKv(kv.wire)));
        return copy.build();
    }

    /** This tree with the changes of a candidate. */
    Tree with(List<Event> changes) {
        return new Tree(keys.with(changes), clusterId, revision, generation);
    }

    /** The keys that only one tree has, or whose values differ, in byte order. */
    List<String> differences(Tree other) {
        var names = new TreeSet<>(SortedKeys.ORDER);
        addUnmatched(other, names);
        other.addUnmatched(this, names);
        return names.stream().map(ByteString::toStringUtf8).toList();
    }

    private void addUnmatched(Tree other, Collection<ByteString> names) {
        for (KeyValue kv : keys) {
            KeyValue match = other.keys.get(kv.wire.getKey());
            if (match == null || !match.wire.getValue().equals(kv.wire.getValue())) {
                names.add(kv.wire.getKey());
            }
        }
    }

    /** Returns the revision of the store that this tree shows. */
    public long revision() {
        return revision;
    }

    /** Returns how often the cache has read the whole state. It rises after a compaction or a restore. */
    public long generation() {
        return generation;
    }

    /** Returns the key with this whole path. */
    public Optional<KeyValue> get(String key) {
        return Optional.ofNullable(keys.get(Arguments.utf8(key)));
    }

    /**
     * Returns the value of a key as text.
     *
     * @throws NoSuchElementException if the tree has no such key
     */
    public String text(String key) {
        return get(key).orElseThrow(() -> new NoSuchElementException("the cache has no key " + key))
                .text();
    }

    /** Returns the value of a key as text, or the fallback if the tree has no such key. */
    public String text(String key, String fallback) {
        return get(key).map(KeyValue::text).orElse(fallback);
    }

    /** Returns all keys in byte order. */
    public Collection<KeyValue> all() {
        return Collections.unmodifiableCollection(keys);
    }
}
