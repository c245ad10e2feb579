package quorate;

import java.util.List;
import quorate.internal.v1.Event;
import quorate.internal.v1.WatchCreate;

/** The options of a watch. By default it follows one key from now on. Each option returns a changed copy. */
public final class WatchBuilder {
    private final Core core;
    private final WatchCreate create;

    WatchBuilder(Core core, WatchCreate.Builder create) {
        this.core = core;
        this.create = create.setProgressIntervalMs(Watches.PROGRESS_MS).build();
    }

    /** Follows the direct children of the path. */
    public WatchBuilder children() {
        return new WatchBuilder(core, create.toBuilder().setScope(WatchCreate.Scope.CHILDREN));
    }

    /** Follows the path and all paths below it. */
    public WatchBuilder subtree() {
        return new WatchBuilder(core, create.toBuilder().setScope(WatchCreate.Scope.SUBTREE));
    }

    /** Begins with the changes of this revision. */
    public WatchBuilder from(long revision) {
        return new WatchBuilder(
                core, create.toBuilder().setStartRevision(Arguments.positive(revision, "the revision")));
    }

    /**
     * Starts the watch. It delivers each later transaction once, and whole. If the cluster no longer has the history, the
     * watch ends with {@link Reason#COMPACTED}. A {@link Cache} reads the state again instead.
     */
    public Watch<Changes> open() {
        var feed = new Feed(core);
        return feed.watch.open(() -> feed.entry = core.watches.add(create, feed), () -> feed.entry.lastFailure());
    }

    private static final class Feed implements Watches.Sink, Watch.Source {
        final Watch<Changes> watch;
        Watches.Entry entry;

        Feed(Core core) {
            watch = new Watch<>(core, this);
        }

        @Override
        public void started() {
            watch.started.complete(null);
        }

        @Override
        public void changes(long revision, List<Event> events) {
            List<Changes.Change> changes = events.stream()
                    .map(event -> new Changes.Change(event.getKind() == Event.Kind.DELETE, new KeyValue(event.getKv())))
                    .toList();
            watch.add(
                    new Changes(revision, changes),
                    events.stream().mapToLong(Event::getSerializedSize).sum());
        }

        @Override
        public boolean isFull() {
            return watch.isFull();
        }

        @Override
        public void ended(Failure failure) {
            watch.end(failure);
        }

        @Override
        public void cancel() {
            entry.cancel();
        }

        @Override
        public void resume() {
            entry.resume();
        }
    }
}
