package quorate;

import java.net.InetAddress;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicBoolean;
import quorate.QuorateException.Happened;
import quorate.QuorateException.Kind;
import quorate.Registration.State;
import quorate.internal.v1.DeregisterRequest;
import quorate.internal.v1.DiscoveryGrpc;
import quorate.internal.v1.Heartbeat;
import quorate.internal.v1.Leave;
import quorate.internal.v1.RegisterInstance;
import quorate.internal.v1.RegisterRequest;
import quorate.internal.v1.RegisterResponse;
import quorate.internal.v1.ReportHealthRequest;
import quorate.internal.v1.ResolveRequest;

/** The stream of a {@link Registration}. It runs on the loop, and has at most one unanswered message. */
final class Registrar extends MemberStream<RegisterRequest, RegisterResponse> implements Core.Resource {
    static final long TTL_DEFAULT_MS = 15_000;

    /** A restarted program waits for the TTL of its predecessor, and this much longer for an election. */
    private static final long PREDECESSOR_SLACK_MS = 5000;

    private static final Failure ENDED = Failure.local(Kind.GIVE_UP, null, "the registration is closed");

    final Listeners<State> listeners;
    private final long ttlMs;
    private final long drainMs;
    private final boolean findsAddress;
    private final boolean hasFunction;
    private final String label;
    private final HealthProbe probe;
    private final Loop.Timer next;
    private final Loop.Timer expiry;
    private final CompletableFuture<Void> registered = new CompletableFuture<>();
    private final CompletableFuture<Void> ended = new CompletableFuture<>();
    private final AtomicBoolean closing = new AtomicBoolean();

    /** The callers of {@link #report} whose health is not sent yet, and those who wait for the answer. */
    private final List<CompletableFuture<Void>> unsent = new ArrayList<>();

    private final List<CompletableFuture<Void>> unanswered = new ArrayList<>();
    private volatile State state = State.REGISTERING;

    /** It has the health that the program has reported. The result of the health function may be worse. */
    private volatile quorate.internal.v1.Instance instance;

    /** Null before the first result of the health function. */
    private HealthProbe.Result probed;

    private volatile long drainUntilMs = Loop.NEVER_MS;
    private long leaseId = Core.randomId();

    /** The send time of the unanswered message, or null. */
    private Moment sent;

    /** The cluster may have the instance, or have this lease as the next in line for it. */
    private boolean mayExist;

    /** The address of the member of the last stream. */
    private InetAddress member;

    /** The stream has not carried the newest health and address yet. */
    private boolean outdated;

    private boolean wasConfirmed;
    private boolean findingAddress;
    private boolean hasPredecessor;
    private boolean leaving;
    private boolean comparing;
    private boolean warned;

    /** Another program has registered the same id, address and port. */
    private boolean standsBy;

    Registrar(Core core, quorate.internal.v1.Instance instance, long ttlMs, long drainMs, HealthProbe.Plan plan) {
        super(core, DiscoveryGrpc.getRegisterMethod(), PAUSE_MAX_DEFAULT_MS);
        findsAddress = OwnAddress.isMissing(instance.getAddress());
        this.instance = findsAddress ? instance.toBuilder().clearAddress().build() : instance;
        hasFunction = plan.function() != null;
        if (hasFunction && hasTtlCheck()) {
            throw Failure.invalid("a health function and a TTL check cannot be combined; remove the TTL check, because"
                    + " the lease and the function's timeout already notice a hung program");
        }
        this.drainMs = drainMs;
        this.ttlMs = ttlMs;
        label = "the instance "
                + (findsAddress ? instance.getService() + "/" + instance.getId() : new Instance(instance));
        probe = new HealthProbe(core.loop, plan, label, this::probed);
        listeners = new Listeners<>(core.loop, () -> state, false);
        next = core.loop.timer();
        expiry = core.loop.timer();
    }

    Registration open(boolean inBackground) {
        if (inBackground) {
            registered.complete(null);
        }
        core.open(this, probe::call, registered);
        return new Registration(this);
    }

    /** The stream starts with the first result, so that an unhealthy instance never gets a call. */
    private void probed(HealthProbe.Result result) {
        boolean isFirst = probed == null;
        probed = result;
        outdated = true;
        if (isFirst) {
            expiry.set(core.timeoutMs(), this::limitStart);
            start();
        } else {
            sendIfIdle();
        }
    }

    private void limitStart() {
        long limitMs = Math.max(core.timeoutMs(), hasPredecessor ? ttlMs + PREDECESSOR_SLACK_MS : 0);
        expiry.set(limitMs - core.timeoutMs(), () -> {
            Failure failure = Failure.timedOut(limitMs, lastFailure());
            if (!registered.completeExceptionally(failure.thrown()) && !standsBy && lastFailure() != null) {
                warnOnce(lastFailure());
            }
        });
    }

    /** The client itself logs an outage. */
    private void warnOnce(Failure failure) {
        if (!failure.isOutage() && !warned) {
            warned = true;
            Log.warn("%s is not registered, and the client keeps trying: %s", label, failure.message());
        }
    }

    private void compareWithPredecessor() {
        comparing = true;
        var request = ResolveRequest.newBuilder()
                .setService(instance.getService())
                .setWorst(quorate.internal.v1.Health.MAINTENANCE)
                .build();
        core.then(Call.read(core, DiscoveryGrpc.getResolveMethod(), request).start().result, (answer, error) -> {
            comparing = false;
            standsBy = error == null && answer.getInstancesList().stream().anyMatch(this::isSameServer);
            if (standsBy) {
                registered.complete(null);
            }
        });
    }

    private boolean isSameServer(quorate.internal.v1.Instance other) {
        return other.getId().equals(instance.getId())
                && other.getAddress().equals(instance.getAddress())
                && other.getPort() == instance.getPort();
    }

    State state() {
        return state;
    }

    String ownAddress() {
        return instance.getAddress();
    }

    /** Any thread may call this. */
    void report(Health health, String note) {
        if (closing.get()) {
            throw ENDED.exception();
        }
        // This comes first, because it waits for a registration that is not confirmed yet.
        reportOnStream(health.wire(), note);
        // Only ReportHealth renews TTL checks. It names no lease, so a standby would change the instance of its holder.
        if (hasTtlCheck() && hasLease()) {
            var request = ReportHealthRequest.newBuilder()
                    .setService(instance.getService())
                    .setId(instance.getId())
                    .setHealth(health.wire())
                    .setNote(note)
                    .build();
            Call.idempotent(core, DiscoveryGrpc.getReportHealthMethod(), request)
                    .await();
        }
    }

    private boolean hasTtlCheck() {
        return instance.getChecksList().stream().anyMatch(check -> check.hasTtlMs());
    }

    private void reportOnStream(quorate.internal.v1.Health health, String note) {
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
            outdated = true;
            if (standsBy && state == State.REGISTERING) {
                done.complete(null);
            }
            sendIfIdle();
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
        member = connection.dialer.address();
        outdated = true;
        checkAddress();
        sendIfIdle();
    }

    private void heartbeat() {
        ask(RegisterRequest.newBuilder().setHeartbeat(Heartbeat.getDefaultInstance()));
    }

    /** A stream over loopback outlasts a change of the host's address, so each confirmed message checks too. */
    private void checkAddress() {
        if (findsAddress && !findingAddress && (ownAddress().isEmpty() || OwnAddress.isLost(ownAddress()))) {
            findingAddress = true;
            core.then(OwnAddress.find(core, member), this::foundAddress);
        }
    }

    void foundAddress(String address, Throwable error) {
        findingAddress = false;
        // A host never loses loopback. In place of a lost address, it would end the search for good.
        if (error == null && (ownAddress().isEmpty() || !OwnAddress.isLoopback(address))) {
            outdated |= !address.equals(ownAddress());
            instance = instance.toBuilder().setAddress(address).build();
        }
        if (!ownAddress().isEmpty()) {
            sendIfIdle();
        } else if (isOpen()) {
            fail(Failure.of(error).with(Failure.Nature.PASSING));
        }
    }

    private boolean hasLease() {
        return state == State.REGISTERED || state == State.INTERRUPTED;
    }

    /** The search for an address never delays the renewal of a lease. */
    private boolean maySend() {
        return isOpen() && (hasLease() || !findingAddress);
    }

    private void sendIfIdle() {
        if (outdated && sent == null && maySend()) {
            sendInstance();
        }
    }

    private void sendInstance() {
        mayExist = true;
        outdated = false;
        var own = instance.toBuilder();
        // An unspecified health has the lowest number, so each result of a function replaces it.
        if (hasFunction && probed.health().wire().getNumber() > own.getHealthValue()) {
            own.setHealth(probed.health().wire()).setHealthNote(probed.note());
        }
        unanswered.addAll(unsent);
        unanswered.removeIf(CompletableFuture::isDone);
        unsent.clear();
        var register = RegisterInstance.newBuilder()
                .setInstance(own)
                .setTtlMs(ttlMs)
                .setLeaseId(leaseId)
                .setAwaitChecks(hasFunction)
                .setStandby(true);
        ask(RegisterRequest.newBuilder().setRegister(register.setExplicitLeave(true)));
    }

    private void ask(RegisterRequest.Builder request) {
        sent = Moment.now();
        send(request.build());
        // Without a lease to save, the member gets the time for a write.
        next.set(hasLease() ? Keeper.patienceMs(ttlMs) : core.attemptMs(), this::late);
    }

    @Override
    void received(RegisterResponse answer) {
        if (leaving || sent == null) {
            return;
        }
        if (state == State.REGISTERING) {
            answer.getWarningsList().forEach(warning -> Log.warn("%s: %s", label, warning));
        }
        long ageMs = sent.ageMs();
        sent = null;
        leaseId = answer.getLeaseId();
        expiry.set(Hold.sureForMs(ttlMs) - ageMs, () -> lose(lastFailure()));
        warned = false;
        wasConfirmed = true;
        enter(State.REGISTERED);
        registered.complete(null);
        unanswered.forEach(report -> report.complete(null));
        unanswered.clear();
        checkAddress();
        if (outdated) {
            sendInstance();
        } else {
            next.set(ttlMs / 3 - ageMs, this::heartbeat);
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
            if (isTaken && !standsBy && !comparing) {
                compareWithPredecessor();
            } else if (!isTaken
                    && !hasExpired
                    && endsStream(failure, false)
                    && !registered.completeExceptionally(failure.thrown())) {
                warnOnce(failure);
            }
        } else if (isTaken || hasExpired) {
            lose(failure);
        } else if (state == State.REGISTERED) {
            enter(State.INTERRUPTED);
        } else if (state == State.LOST) {
            warnOnce(failure);
        }
    }

    /** An expired lease is the usual end of an outage, and the next attempt heals it. */
    private void lose(Failure why) {
        if (why != null && why.reason() != Reason.LEASE_NOT_FOUND) {
            warnOnce(why);
        }
        enter(State.LOST);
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
            registered.completeExceptionally(Failure.CLOSED.thrown());
            core.loop.run(this::leave);
        }
    }

    void awaitEnd() {
        ended.exceptionally(clientClosed -> null).join();
        Shutdown.sleepUntil(drainUntilMs);
    }

    /** Callers learn of the removal a moment later, and their requests must still find the port open. */
    private void end() {
        if (wasConfirmed) {
            drainUntilMs = Loop.nowMs() + drainMs;
            core.shutdown.drainUntil(drainUntilMs);
        }
        core.forget(this);
        ended.complete(null);
    }

    /** The member handles a leave after all earlier messages, so none of them can register the instance again. */
    private void leave() {
        leaving = true;
        probe.stop();
        expiry.cancel();
        unsent.forEach(report -> report.completeExceptionally(ENDED.thrown()));
        unanswered.forEach(report -> inDoubt(report, ENDED));
        boolean streamHasInstance = mayExist && maySend();
        enter(State.ENDED);
        if (streamHasInstance) {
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
            end();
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
                        Log.debug(
                                "%s is not deregistered yet, and ends within %s ms: %s",
                                label, ttlMs, Failure.of(error).message());
                        core.cleanUp(() -> Call.idempotent(core, DiscoveryGrpc.getDeregisterMethod(), request), ttlMs);
                    }
                    end();
                });
    }
}
