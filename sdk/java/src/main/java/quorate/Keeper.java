package quorate;

import java.util.HashMap;
import java.util.List;
import java.util.Map;
import quorate.internal.v1.KeepAliveRequest;
import quorate.internal.v1.KeepAliveResponse;
import quorate.internal.v1.LeaseGrpc;

/**
 * Renews all leases of a client on one stream. Only the loop uses it.
 *
 * <p>A lease has at most one unanswered keep-alive, so each answer belongs to a known send time.
 *
 * <p>A lease with a lock delay is renewed only after the delay's lease, and counts from the first of the two requests.
 * So no fault lets the lease use up the delay.
 */
final class Keeper extends MemberStream<KeepAliveRequest, KeepAliveResponse> {
    /** The pause between attempts is short, because leases expire meanwhile. */
    private static final long PAUSE_MAX_MS = 100;

    /** Timers stand still while the machine is suspended, so the clocks of all leases are also read this often. */
    private static final long SWEEP_MS = 1000;

    private final class Renewal {
        final Hold hold;
        final Loop.Timer next = core.loop.timer();
        final Loop.Timer expiry = core.loop.timer();

        /** A keep-alive is needed, and not confirmed yet. */
        boolean due;

        /** When the unconfirmed renewal began on this stream, or null. */
        Moment sent;

        Renewal(Hold hold) {
            this.hold = hold;
        }
    }

    private final Map<Long, Renewal> renewals = new HashMap<>();
    private final Map<Long, Renewal> byDelayLease = new HashMap<>();
    private final Loop.Timer sweep;

    Keeper(Core core) {
        super(core, LeaseGrpc.getKeepAliveMethod(), PAUSE_MAX_MS);
        sweep = core.loop.timer();
    }

    /** The longest wait for an answer before another member is asked. */
    static long patienceMs(long ttlMs) {
        return Math.min(ttlMs / 4, 2000);
    }

    void add(Hold hold, long firstRenewalMs) {
        if (renewals.isEmpty()) {
            sweep.set(SWEEP_MS, this::sweep);
        }
        var renewal = new Renewal(hold);
        renewals.put(hold.leaseId, renewal);
        if (hold.delayLeaseId() != 0) {
            byDelayLease.put(hold.delayLeaseId(), renewal);
        }
        renewal.next.set(firstRenewalMs, () -> renew(renewal));
        watchClock(renewal);
    }

    void remove(Hold hold) {
        Renewal renewal = renewals.remove(hold.leaseId);
        byDelayLease.remove(hold.delayLeaseId());
        if (renewal != null) {
            renewal.next.cancel();
            renewal.expiry.cancel();
        }
    }

    private void sweep() {
        renewals.values().forEach(renewal -> renewal.hold.isLost());
        if (!renewals.isEmpty()) {
            sweep.set(SWEEP_MS, this::sweep);
        }
    }

    private void watchClock(Renewal renewal) {
        if (!renewal.hold.isLost()) {
            renewal.expiry.set(renewal.hold.leftMs(), () -> watchClock(renewal));
        }
    }

    private void renew(Renewal renewal) {
        renewal.due = true;
        if (isOpen()) {
            sendKeepAlive(renewal);
        } else {
            awaitAnswer(renewal);
            start();
        }
    }

    private void sendKeepAlive(Renewal renewal) {
        renewal.sent = Moment.now();
        long delayLeaseId = renewal.hold.delayLeaseId();
        ask(renewal, delayLeaseId == 0 ? renewal.hold.leaseId : delayLeaseId);
    }

    private void ask(Renewal renewal, long leaseId) {
        // After a pause of this process, a lost lease must not be extended.
        if (!renewal.hold.isLost()) {
            send(KeepAliveRequest.newBuilder().setLeaseId(leaseId).build());
            awaitAnswer(renewal);
        }
    }

    private void awaitAnswer(Renewal renewal) {
        renewal.next.set(patienceMs(renewal.hold.ttlMs), this::late);
    }

    private List<Renewal> due() {
        return renewals.values().stream().filter(renewal -> renewal.due).toList();
    }

    @Override
    void connecting() {
        due().forEach(this::awaitAnswer);
    }

    @Override
    void opened(Connection connection) {
        due().forEach(this::sendKeepAlive);
    }

    @Override
    void received(KeepAliveResponse answer) {
        Renewal renewal = renewals.getOrDefault(answer.getLeaseId(), byDelayLease.get(answer.getLeaseId()));
        if (renewal == null || renewal.sent == null) {
            return;
        }
        // Any answer for the delay counts, because a revoked delay does not end the session.
        if (answer.getLeaseId() != renewal.hold.leaseId) {
            ask(renewal, renewal.hold.leaseId);
            return;
        }
        if (answer.getTtlMs() == 0) {
            renewal.next.cancel();
            renewal.hold.lose("its lease has expired or was revoked");
            return;
        }
        core.reach.sawQuorum();
        renewal.hold.confirm(renewal.sent, answer.getTtlMs());
        renewal.next.set(answer.getTtlMs() / 3 - renewal.sent.ageMs(), () -> renew(renewal));
        renewal.due = false;
        renewal.sent = null;
        watchClock(renewal);
    }

    @Override
    void broke(Failure failure) {
        List<Renewal> due = due();
        for (Renewal renewal : due) {
            renewal.sent = null;
            renewal.next.cancel();
            renewal.hold.renewalFailed(failure);
        }
        if (due.isEmpty()) {
            stop();
        }
    }
}
