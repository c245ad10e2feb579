package quorate;

import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicBoolean;
import quorate.QuorateException.Happened;
import quorate.QuorateException.Kind;
import quorate.Registration.State;
import quorate.v1.DeregisterRequest;
import quorate.v1.DiscoveryGrpc;
import quorate.v1.Heartbeat;
import quorate.v1.Leave;
import quorate.v1.RegisterInstance;
import quorate.v1.RegisterRequest;
import quorate.v1.RegisterResponse;

/** The stream of a {@link Registration}. It runs on the loop, and has at most one unanswered message. */
final class Registrar extends MemberStream<RegisterRequest, RegisterResponse> implements Core.Resource {
    static final long TTL_DEFAULT_MS = 15_000;

    /** A restarted program waits for the TTL of its predecessor, and this much longer for an election. */
    private static final long PREDECESSOR_SLACK_MS = 5000;

    private static final Failure ENDED = Failure.local(Kind.GIVE_UP, null, "the registration is closed");

    final Listeners<State> listeners;
    private final long ttlMs;
    private final String label;
    private final Loop.Timer next;
    private final Loop.Timer expiry;
    private final CompletableFuture<Void> registered = new CompletableFuture<>();
    private final CompletableFuture<Void> ended = new CompletableFuture<>();
    private final AtomicBoolean closing = new AtomicBoolean();

    /** The callers of {@link #report} whose health is not sent yet, and those who wait for the answer. */
    private final List<CompletableFuture<Void>> unsent = new ArrayList<>();

    private final List<CompletableFuture<Void>> unanswered = new ArrayList<>();
    private volatile State state = State.REGISTERING;
    private quorate.v1.Instance instance;
    private long leaseId = Core.randomId();

    /** The send time of the unanswered message, or null. */
    private Moment sent;

    private boolean mayExist;
    private boolean hasPredecessor;
    private boolean leaving;

    Registrar(Core core, Instance instance, long ttlMs) {
        super(core, DiscoveryGrpc.getRegisterMethod(), PAUSE_MAX_DEFAULT_MS);
        this.instance = instance.wire;
        this.ttlMs = ttlMs;
        label = "the instance " + instance;
        listeners = new Listeners<>(core.loop, () -> state, false);
        next = core.loop.timer();
        expiry = core.loop.timer();
    }

    Registration open() {
        Runnable giveUp = () -> {
            if (!hasPredecessor) {
                registered.completeExceptionally(
                        Failure.timedOut(core.timeoutMs(), lastFailure()).thrown());
            }
        };
        Runnable begin = () -> {
            expiry.set(core.timeoutMs(), giveUp);
            start();
        };
        core.open(this, begin, registered, Math.max(core.timeoutMs(), ttlMs + PREDECESSOR_SLACK_MS), this::lastFailure);
        return new Registration(this);
    }

    State state() {
        return state;
    }

    /** Any thread may call this. */
    void report(quorate.v1.Health health, String note) {
        if (closing.get()) {
            throw ENDED.exception();
        }
        var done = new CompletableFuture<Void>();
        core.track(done);
        core.loop.run(() -> {
            if (leaving) {
                done.completeExceptionally(ENDED.thrown());
                return;
            }
            instance =
                    instance.toBuilder().setHealth(health).setHealthNote(note).build();
            unsent.removeIf(CompletableFuture::isDone);
            unsent.add(done);
            if (isOpen() && sent == null) {
                sendInstance();
            }
        });
        Future<?> timer = core.loop.after(
                core.timeoutMs(), () -> inDoubt(done, Failure.timedOut(core.timeoutMs(), lastFailure())));
        try {
            Core.await(done, failure -> inDoubt(done, failure));
        } finally {
            timer.cancel(false);
        }
    }

    private static void inDoubt(CompletableFuture<Void> report, Failure failure) {
        report.completeExceptionally(failure.with(Happened.UNKNOWN).thrown());
    }

    @Override
    void opened(Connection connection) {
        sendInstance();
    }

    private void sendInstance() {
        mayExist = true;
        unanswered.addAll(unsent);
        unanswered.removeIf(CompletableFuture::isDone);
        unsent.clear();
        var register = RegisterInstance.newBuilder()
                .setInstance(instance)
                .setTtlMs(ttlMs)
                .setLeaseId(leaseId);
        ask(RegisterRequest.newBuilder().setRegister(register.setExplicitLeave(true)));
    }

    private void ask(RegisterRequest.Builder request) {
        sent = Moment.now();
        send(request.build());
        // Without a lease to save, the member gets the time for a write.
        boolean isAlive = state == State.REGISTERED || state == State.INTERRUPTED;
        next.set(isAlive ? Keeper.patienceMs(ttlMs) : core.attemptMs(), this::late);
    }

    @Override
    void received(RegisterResponse answer) {
        if (leaving || sent == null) {
            return;
        }
        if (state == State.REGISTERING) {
            answer.getWarningsList().forEach(warning -> Loop.LOG.warn("{}: {}", label, warning));
        }
        long ageMs = sent.ageMs();
        sent = null;
        leaseId = answer.getLeaseId();
        expiry.set(ttlMs - Math.min(ttlMs / 10, 1000) - ageMs, () -> lose("no heartbeat was confirmed in time"));
        enter(State.REGISTERED);
        registered.complete(null);
        unanswered.forEach(report -> report.complete(null));
        unanswered.clear();
        if (unsent.isEmpty()) {
            next.set(
                    ttlMs / 3 - ageMs,
                    () -> ask(RegisterRequest.newBuilder().setHeartbeat(Heartbeat.getDefaultInstance())));
        } else {
            sendInstance();
        }
    }

    @Override
    void broke(Failure failure) {
        next.cancel();
        sent = null;
        if (leaving) {
            deregister();
            return;
        }
        boolean isTaken = failure.reason() == Reason.INSTANCE_EXISTS;
        boolean hasExpired = failure.reason() == Reason.LEASE_NOT_FOUND;
        hasPredecessor |= isTaken;
        if (hasExpired) {
            leaseId = Core.randomId();
        }
        if (state == State.REGISTERING) {
            if (!isTaken && !hasExpired && endsStream(failure, false)) {
                registered.completeExceptionally(failure.thrown());
            }
        } else if (isTaken || hasExpired) {
            lose(failure.message());
        } else if (state == State.REGISTERED) {
            enter(State.INTERRUPTED);
        }
    }

    private void lose(String why) {
        if (state != State.LOST) {
            Loop.LOG.warn(
                    "{} is lost, and will be registered again: {}",
                    label,
                    lastFailure() == null ? why : lastFailure().message());
            enter(State.LOST);
        }
    }

    private void enter(State newState) {
        if (state != newState) {
            state = newState;
            listeners.changed();
        }
    }

    /** Any thread may call this. */
    @Override
    public void shutDown() {
        if (!closing.getAndSet(true)) {
            core.track(ended);
            core.forget(this);
            registered.completeExceptionally(Failure.CLOSED.thrown());
            core.loop.run(this::leave);
        }
    }

    void awaitEnd() {
        ended.exceptionally(clientClosed -> null).join();
    }

    /** The member handles a leave after all earlier messages, so none of them can register the instance again. */
    private void leave() {
        leaving = true;
        expiry.cancel();
        unsent.forEach(report -> report.completeExceptionally(ENDED.thrown()));
        unanswered.forEach(report -> inDoubt(report, ENDED));
        enter(State.ENDED);
        if (isOpen()) {
            ask(RegisterRequest.newBuilder().setLeave(Leave.getDefaultInstance()));
        } else {
            deregister();
        }
    }

    @Override
    void completed() {
        if (leaving) {
            mayExist = false;
            deregister();
        } else {
            super.completed();
        }
    }

    private void deregister() {
        next.cancel();
        stop();
        if (!mayExist) {
            ended.complete(null);
            return;
        }
        var request = DeregisterRequest.newBuilder()
                .setService(instance.getService())
                .setId(instance.getId())
                .setLeaseId(leaseId)
                .build();
        Core.when(
                Call.idempotent(core, DiscoveryGrpc.getDeregisterMethod(), request)
                        .start()
                        .result,
                (answer, error) -> {
                    if (error != null && Failure.of(error).isTemporary()) {
                        Loop.LOG.warn(
                                "{} is not deregistered yet, and ends within {} ms: {}",
                                label,
                                ttlMs,
                                Failure.of(error).message());
                        core.cleanUp(() -> Call.idempotent(core, DiscoveryGrpc.getDeregisterMethod(), request), ttlMs);
                    }
                    ended.complete(null);
                });
    }
}
