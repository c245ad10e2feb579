package quorate;

import java.util.ArrayList;
import java.util.HashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import quorate.QuorateException.Kind;
import quorate.internal.v1.Event;
import quorate.internal.v1.Header;
import quorate.internal.v1.WatchCancel;
import quorate.internal.v1.WatchCreate;
import quorate.internal.v1.WatchEnd;
import quorate.internal.v1.WatchGrpc;
import quorate.internal.v1.WatchProgress;
import quorate.internal.v1.WatchRequest;
import quorate.internal.v1.WatchResponse;

/**
 * Runs the watches, caches and guards of a client on shared streams. Only the loop uses it.
 *
 * <p>A sink gets each transaction whole and once, in order. A stream is always read: the watch of a full sink is
 * cancelled, and created again later.
 */
final class Watches {
    /** A quiet watch learns the revision this often, so that it resumes after a compaction. */
    static final long PROGRESS_MS = 5000;

    /** A member accepts 10 000 watches on a stream. */
    private static final int PER_STREAM = 10_000;

    /** Receives the messages of one watch, on the loop. */
    interface Sink {
        /** A member has accepted the watch. This comes again after each resume. */
        default void started() {}

        /** All keys at this revision. Only a watch with {@code snapshot} gets this. */
        default void state(long revision, List<Event> keys) {}

        void changes(long revision, List<Event> events);

        default void progress(long revision) {}

        /** If true, the watch pauses until {@link Entry#resume}. */
        default boolean isFull() {
            return false;
        }

        /** The stream has broken, and the watch will resume. */
        default void interrupted(Failure failure) {}

        void ended(Failure failure);
    }

    private final Core core;
    private final List<Stream> streams = new ArrayList<>();

    Watches(Core core) {
        this.core = core;
    }

    Entry add(WatchCreate create, Sink sink) {
        List<Stream> spent = streams.stream()
                .filter(each -> each.entries.isEmpty() && each.isRetired())
                .toList();
        spent.forEach(Stream::stop);
        streams.removeAll(spent);
        // A member that the client has left may not have its last writes yet, and would deliver them as changes.
        Stream stream = streams.stream()
                .filter(each -> each.entries.size() < PER_STREAM && !each.isRetired())
                .findFirst()
                .orElse(null);
        if (stream == null) {
            stream = new Stream(core);
            streams.add(stream);
        }
        stream.useNewestToken();
        var entry = new Entry(stream, create, sink);
        stream.entries.add(entry);
        entry.create();
        return entry;
    }

    /** One watch, and the position at which it resumes. */
    static final class Entry {
        private final Stream stream;
        private final WatchCreate template;
        private final Sink sink;

        /** The id in the open call, or 0. Each create has a new one, so late messages of a cancelled watch find no entry. */
        private long id;

        private long nextRevision;
        private long seenRevision;
        private long clusterId;
        private boolean started;
        private boolean paused;
        private List<Event> fragments = new ArrayList<>();

        /** The header of the snapshot that is arriving, or null. */
        private Header snapshot;

        private Entry(Stream stream, WatchCreate template, Sink sink) {
            this.stream = stream;
            this.template = template;
            this.sink = sink;
            nextRevision = template.getStartRevision();
            clusterId = template.getClusterId();
        }

        void cancel() {
            stream.entries.remove(this);
            withdraw();
        }

        void resume() {
            if (paused && stream.entries.contains(this)) {
                paused = false;
                create();
            }
        }

        void askForProgress() {
            if (id != 0) {
                stream.send(WatchRequest.newBuilder()
                        .setProgress(WatchProgress.getDefaultInstance())
                        .build());
            }
        }

        long clusterId() {
            return clusterId;
        }

        /** False while the whole state is still to come. */
        boolean hasPosition() {
            return nextRevision > 0 && snapshot == null;
        }

        String memberAddress() {
            return stream.address();
        }

        Failure lastFailure() {
            return stream.lastFailure();
        }

        private void create() {
            if (!stream.isOpen()) {
                stream.start();
                return;
            }
            id = ++stream.lastId;
            stream.created.put(id, this);
            var create = template.toBuilder().setWatchId(id).setClusterId(clusterId);
            create.setStartRevision(nextRevision).setMinRevision(seenRevision);
            stream.send(WatchRequest.newBuilder().setCreate(create).build());
        }

        private void withdraw() {
            if (stream.created.remove(id) != null && stream.isOpen()) {
                stream.send(WatchRequest.newBuilder()
                        .setCancel(WatchCancel.newBuilder().setWatchId(id))
                        .build());
            }
            id = 0;
            fragments = new ArrayList<>();
            snapshot = null;
        }

        private void end(Failure failure) {
            stream.created.remove(id);
            cancel();
            sink.ended(failure);
        }

        private void take(WatchResponse message) {
            Header header = message.getHeader();
            if (message.getSnapshot()) {
                snapshot = header;
                fragments = new ArrayList<>();
            }
            if (message.getCreated() && nextRevision == 0 && !template.getSnapshot()) {
                nextRevision = header.getRevision() + 1;
            }
            // The position and its cluster change together, and only when a snapshot is whole.
            if (nextRevision > 0 && snapshot == null && (clusterId == 0 || clusterId == header.getClusterId())) {
                clusterId = header.getClusterId();
                seenRevision = Math.max(seenRevision, header.getRevision());
            }
            if (message.getCreated()) {
                started = true;
                sink.started();
            }
            if (snapshot == null) {
                takeChanges(message);
            } else {
                takeState(message);
            }
            if (sink.isFull()) {
                paused = true;
                withdraw();
            }
        }

        private void takeState(WatchResponse message) {
            fragments.addAll(message.getEventsList());
            if (!message.getFragment()) {
                clusterId = snapshot.getClusterId();
                seenRevision = snapshot.getRevision();
                nextRevision = seenRevision + 1;
                snapshot = null;
                sink.state(seenRevision, drain());
            }
        }

        private void takeChanges(WatchResponse message) {
            for (Event event : message.getEventsList()) {
                if (!fragments.isEmpty() && revisionOf(fragments.get(0)) != revisionOf(event)) {
                    deliver();
                }
                fragments.add(event);
            }
            // A report of progress has no events, and does not end a transaction.
            if (message.getEventsCount() > 0 && !message.getFragment()) {
                deliver();
            }
            if (fragments.isEmpty() && nextRevision > 0 && message.getProgressRevision() >= nextRevision) {
                nextRevision = message.getProgressRevision() + 1;
                sink.progress(message.getProgressRevision());
            }
        }

        private void deliver() {
            long revision = revisionOf(fragments.get(0));
            nextRevision = revision + 1;
            sink.changes(revision, drain());
        }

        private List<Event> drain() {
            List<Event> events = fragments;
            fragments = new ArrayList<>();
            return events;
        }

        private static long revisionOf(Event event) {
            return event.getKv().getModRevision();
        }
    }

    private static final class Stream extends MemberStream<WatchRequest, WatchResponse> {
        final Set<Entry> entries = new LinkedHashSet<>();
        final Map<Long, Entry> created = new HashMap<>();
        long lastId;

        Stream(Core core) {
            super(core, WatchGrpc.getWatchMethod(), PAUSE_MAX_DEFAULT_MS);
        }

        @Override
        void opened(Connection connection) {
            entries.stream().filter(entry -> !entry.paused).forEach(Entry::create);
        }

        @Override
        void received(WatchResponse message) {
            Entry entry = created.get(message.getWatchId());
            if (entry == null) {
                return;
            }
            if (!message.hasEnd()) {
                entry.take(message);
                return;
            }
            WatchEnd end = message.getEnd();
            switch (end.getReason()) {
                case COMPACTED, OTHER_CLUSTER -> entry.end(refusal(Reason.COMPACTED, end));
                case INVALID -> entry.end(refusal(Reason.INVALID_ARGUMENT, end));
                case PERMISSION_DENIED -> entry.end(refusal(Reason.PERMISSION_DENIED, end));
                default -> fail(Failure.unanswered(end.getMessage()));
            }
        }

        private static Failure refusal(Reason reason, WatchEnd end) {
            return Failure.local(Kind.FIX_REQUEST, reason, "the watch has ended: " + end.getMessage());
        }

        @Override
        void broke(Failure failure) {
            for (Entry entry : List.copyOf(entries)) {
                entry.withdraw();
                if (endsStream(failure, entry.started)) {
                    entry.end(failure);
                } else {
                    entry.sink.interrupted(failure);
                }
            }
            if (entries.isEmpty()) {
                stop();
            }
        }
    }
}
