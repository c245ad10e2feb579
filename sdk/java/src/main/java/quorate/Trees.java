package quorate;

import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.NavigableMap;
import java.util.TreeMap;
import quorate.internal.google.protobuf.ByteString;
import quorate.internal.v1.Event;

/**
 * Turns the changes of a cache into immutable trees. A new tree copies all keys, so its first reader builds it. The loop
 * only records changes, and a large cache cannot delay the renewal of a lease.
 */
final class Trees {
    /** Without readers, a callback thread builds a tree after this many changed keys. That frees the deleted ones. */
    private static final int CHANGED_MAX = 1024;

    private final Loop loop;

    /** Guards {@link #keys} and {@link #built}. The loop never takes it. */
    private final Object building = new Object();

    private NavigableMap<ByteString, KeyValue> keys = new TreeMap<>(ByteString.unsignedLexicographicalComparator());
    private Map<ByteString, Event> changed = new HashMap<>();

    /** {@link #changed} is the whole state. */
    private boolean replaces;

    private boolean scheduled;
    private long clusterId;
    private long revision;
    private long generation;

    /** The last tree that was built. It is current if {@link #outdated} is false. */
    private Tree built;

    private boolean outdated = true;

    Trees(Loop loop) {
        this.loop = loop;
    }

    synchronized long revision() {
        return revision;
    }

    synchronized long clusterId() {
        return clusterId;
    }

    synchronized void replace(long newClusterId, long newRevision, List<Event> state) {
        clusterId = newClusterId;
        generation++;
        replaces = true;
        changed = new HashMap<>();
        change(newRevision, state);
    }

    synchronized void change(long newRevision, List<Event> events) {
        events.forEach(event -> changed.put(event.getKv().getKey(), event));
        revision = newRevision;
        outdated = true;
        if (changed.size() > CHANGED_MAX && !scheduled) {
            scheduled = true;
            loop.callback(this::current);
        }
    }

    Tree current() {
        synchronized (building) {
            Map<ByteString, Event> events;
            boolean isWhole;
            long ofCluster;
            long atRevision;
            long atGeneration;
            synchronized (this) {
                if (!outdated) {
                    return built;
                }
                events = changed;
                isWhole = replaces;
                ofCluster = clusterId;
                atRevision = revision;
                atGeneration = generation;
                changed = new HashMap<>();
                replaces = false;
                scheduled = false;
                outdated = false;
            }
            if (isWhole || !events.isEmpty()) {
                keys = isWhole ? new TreeMap<>(keys.comparator()) : new TreeMap<>(keys);
                events.forEach(this::apply);
            }
            built = new Tree(keys, ofCluster, atRevision, atGeneration);
            return built;
        }
    }

    private void apply(ByteString key, Event event) {
        if (event.getKind() == Event.Kind.DELETE) {
            keys.remove(key);
        } else {
            keys.put(key, new KeyValue(event.getKv()));
        }
    }
}
