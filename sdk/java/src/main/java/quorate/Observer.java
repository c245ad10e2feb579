package quorate;

import java.util.Optional;
import quorate.internal.google.protobuf.ByteString;
import quorate.internal.v1.ElectionGrpc;
import quorate.internal.v1.Header;
import quorate.internal.v1.LeaderResponse;
import quorate.internal.v1.ObserveRequest;

/** Feeds a watch with the leaders of an election. It runs on the loop. */
final class Observer extends MemberStream<ObserveRequest, LeaderResponse> implements Watch.Source {
    private final ByteString name;
    private final Watch<Optional<Leader>> watch;

    /** Null before the first answer. */
    private LeaderResponse last;

    Observer(Core core, ByteString name) {
        super(core, ElectionGrpc.getObserveMethod(), PAUSE_MAX_DEFAULT_MS);
        this.name = name;
        watch = new Watch<>(core, this);
    }

    Watch<Optional<Leader>> open() {
        return watch.open(this::start, this::lastFailure);
    }

    @Override
    void opened(Connection connection) {
        Header seen = last == null ? Header.getDefaultInstance() : last.getHeader();
        // Another cluster may never reach the revision.
        long minRevision = seen.getClusterId() == connection.clusterId() ? seen.getRevision() : 0;
        send(ObserveRequest.newBuilder()
                .setName(name)
                .setMinRevision(minRevision)
                .build());
    }

    @Override
    void received(LeaderResponse answer) {
        if (last == null || !last.getLeader().equals(answer.getLeader())) {
            watch.dropOldestIfFull();
            watch.add(Election.leaderOf(answer), answer.getSerializedSize());
        }
        last = answer;
        watch.started.complete(null);
    }

    @Override
    void broke(Failure failure) {
        if (endsStream(failure, last != null)) {
            watch.end(failure);
            stop();
        }
    }

    @Override
    public void cancel() {
        stop();
    }
}
