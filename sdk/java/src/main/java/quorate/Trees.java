package quorate;

import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import quorate.internal.google.protobuf.ByteString;
import quorate.internal.v1.Event;

/**
 * Turns the changes of a cache into immutable trees. The first reader of a tree builds it. The loop only records
 * changes, so a large cache cannot delay the renewal of a lease.
 */
final class Trees {
    /** Without readers, a callback thread builds a tree after this many changed keys. That frees the deleted ones. */
    private static final int CHANGED_MAX = 1024;

    private final Loop loop;

    /** Guards {@link #keys} and {@link #built}. The loop never takes it. */
    private final Object building = new Object();

    private SortedKeys keys = SortedKeys.EMPTY;

    /** Keeps the order of arrival, in which a whole state is already sorted. */
    private Map<ByteString, Event> changed = new LinkedHashMap<>();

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
        changed = new LinkedHashMap<>();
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
                changed = new LinkedHashMap<>();
                replaces = false;
                scheduled = false;
                outdated = false;
            }
            keys = isWhole ? SortedKeys.of(events.values()) : keys.with(events.values());
            built = new Tree(keys, ofCluster, atRevision, atGeneration);
            return built;
        }
    }
}
