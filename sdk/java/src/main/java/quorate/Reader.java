package quorate;

import java.util.List;
import java.util.concurrent.CompletableFuture;
import quorate.internal.v1.ConfigGrpc;
import quorate.internal.v1.Event;
import quorate.internal.v1.ReadRequest;
import quorate.internal.v1.ReadResponse;

/**
 * Reports the verdicts of a {@link Config} to the cluster, and receives its candidates.
 *
 * <p>A failure of this stream affects nothing else. The stream opens at the member of the configuration's watch, so the
 * watch decides when to leave a member. The loop runs all methods except {@link #report}, {@link #open} and the closing.
 */
final class Reader extends MemberStream<ReadRequest, ReadResponse> implements Core.Resource {
    /** A candidate that the member offers. The id 0 means none. */
    record Offer(long id, List<Event> changes) {
        static final Offer NONE = new Offer(0, List.of());
    }

    static final int NAME_BYTES_MAX = 128;

    /** A member keeps only this many bytes of a fault. */
    static final int FAULT_BYTES_MAX = 256;

    /** Only people can upgrade a member or grant a right, so the next attempt waits this long. */
    private static final long REFUSAL_PAUSE_MS = 30_000;

    /** Closing waits at most this long for the member to end the stream. */
    private static final long LEAVE_MS = 1000;

    final Listeners<Offer> offers;
    private final Cache cache;
    private final ReadRequest identity;
    private final Loop.Timer expiry;
    private final CompletableFuture<Void> left = new CompletableFuture<>();
    private volatile ReadRequest state;
    private volatile Offer offer = Offer.NONE;
    private ReadRequest sent;
    private boolean leaving;

    /** Grows with each response that has a candidate, so that a rollout notices a process that hangs. */
    private long pulse = 1;

    /** The offer of the last response. It outlasts its expiry, because a late response prolongs it without the changes. */
    private Offer lastOffered = Offer.NONE;

    Reader(Core core, Cache cache, String path, String name) {
        super(core, ConfigGrpc.getReadMethod(), PAUSE_MAX_DEFAULT_MS);
        this.cache = cache;
        identity = ReadRequest.newBuilder()
                .setPath(path)
                .setName(name)
                .setSession(Core.randomId())
                .setProgram(core.settings.program())
                .setExecutable(Owner.EXECUTABLE)
                .setHasDefaultName(name.equals(Owner.READER))
                .build();
        state = identity;
        offers = new Listeners<>(core.loop, () -> offer, true);
        expiry = core.loop.timer();
    }

    static void checkName(String name) {
        int bytes = Arguments.utf8(name).size();
        if (bytes == 0 || bytes > NAME_BYTES_MAX) {
            throw Failure.invalid("the name of a reader needs 1 to " + NAME_BYTES_MAX + " bytes, but has " + bytes);
        }
    }

    void open() {
        if (core.adopt(this)) {
            core.loop.run(() -> {
                if (!leaving) {
                    start();
                }
            });
        }
    }

    /** Replaces the verdicts. A slow member gets only the newest ones. */
    void report(ReadRequest.Builder verdicts) {
        state = verdicts.mergeFrom(identity).build();
        core.loop.run(this::writable);
    }

    @Override
    void opened(Connection connection) {
        lastOffered = Offer.NONE;
        sent = request();
        send(sent);
    }

    @Override
    void writable() {
        ReadRequest request = request();
        if (!leaving && isWritable() && !request.equals(sent)) {
            sent = request;
            send(sent);
        }
    }

    ReadRequest request() {
        return state.toBuilder().setPulse(pulse).build();
    }

    @Override
    void received(ReadResponse message) {
        if (leaving || !message.hasHeader()) {
            return;
        }
        if (message.getCandidateId() != lastOffered.id()) {
            lastOffered = new Offer(message.getCandidateId(), message.getChangesList());
        }
        hold(lastOffered);
        if (offer.id() != 0) {
            expiry.set(message.getValidMs(), () -> hold(Offer.NONE));
            pulse++;
            writable();
        }
    }

    private void hold(Offer next) {
        expiry.cancel();
        if (next.id() != offer.id()) {
            offer = next;
            offers.changed();
        }
    }

    @Override
    void broke(Failure failure) {
        Log.debug("the reader of %s has no stream: %s", identity.getPath(), failure.message());
        if (leaving) {
            end();
        }
    }

    @Override
    Connection choose() {
        return core.endpoints.at(cache.memberAddress());
    }

    @Override
    boolean shouldLeave(Connection connection) {
        return lastFailure() != null && !choose().equals(connection);
    }

    @Override
    void blame(Connection connection, Failure failure) {}

    @Override
    long pauseMs(Failure failure) {
        boolean needsPeople = failure.reason() == Reason.UNIMPLEMENTED
                || failure.reason() == Reason.PERMISSION_DENIED
                || failure.reason() == Reason.INVALID_ARGUMENT;
        return needsPeople ? REFUSAL_PAUSE_MS : super.pauseMs(failure);
    }

    @Override
    public boolean servesHolders() {
        return true;
    }

    @Override
    public void shutDown() {
        core.track(left);
        core.forget(this);
        core.loop.run(this::leave);
    }

    void close() {
        shutDown();
        left.exceptionally(clientClosed -> null).join();
    }

    /** A rollout fails if a reader of its candidate ends without this message. */
    private void leave() {
        if (leaving) {
            return;
        }
        leaving = true;
        offers.clear();
        if (isOpen() && (offer.id() != 0 || sent.getCandidateId() != 0)) {
            send(request().toBuilder().setLeaving(true).build());
            expiry.set(LEAVE_MS, this::end);
        } else {
            end();
        }
    }

    private void end() {
        expiry.cancel();
        stop();
        left.complete(null);
    }
}
