package quorate;

import com.google.protobuf.ByteString;
import java.util.Collection;
import java.util.Collections;
import java.util.NavigableMap;
import java.util.NoSuchElementException;
import java.util.Optional;

/** The keys of a {@link Cache} at one revision. It is immutable, and never shows a part of a transaction. */
public final class Tree {
    private final NavigableMap<ByteString, KeyValue> keys;
    private final long revision;
    private final long generation;

    Tree(NavigableMap<ByteString, KeyValue> keys, long revision, long generation) {
        this.keys = keys;
        this.revision = revision;
        this.generation = generation;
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
        return Collections.unmodifiableCollection(keys.values());
    }
}
