package quorate;

import java.time.Duration;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import quorate.internal.google.protobuf.ByteString;
import quorate.internal.v1.AcquireResponse;
import quorate.internal.v1.CampaignRequest;
import quorate.internal.v1.CampaignResponse;
import quorate.internal.v1.ElectionGrpc;
import quorate.internal.v1.LeaderRequest;
import quorate.internal.v1.LeaderResponse;
import quorate.internal.v1.ResignRequest;

/** An election: a lock whose holder is the leader, and has a value for others. Each option returns a changed copy. */
public final class Election {
    private final Core core;
    private final ByteString name;
    private final long ttlMs;
    private final long waitMs;

    Election(Core core, ByteString name, long ttlMs, long waitMs) {
        this.core = core;
        this.name = name;
        this.ttlMs = ttlMs;
        this.waitMs = waitMs;
    }

    /** Sets how long the leadership outlives a dead leader. The default is 10 s, and the minimum 500 ms. */
    public Election ttl(Duration ttl) {
        return new Election(core, name, Arguments.positiveMillis(ttl, "the TTL"), waitMs);
    }

    /** Limits a campaign, which has no limit by default. Zero wins only an election without a leader. */
    public Election waitFor(Duration limit) {
        // A campaign cannot only try, and a wait of 0 has no limit.
        return new Election(core, name, ttlMs, Math.max(1, Arguments.millis(limit, "the wait")));
    }

    /**
     * Waits until the caller is the leader. An interrupt ends the candidacy.
     *
     * @param value what others see of the leader, for example its address
     * @throws LockBusyException if the limit of {@link #waitFor} is over
     */
    public Leadership campaign(String value) {
        return campaign(Arguments.utf8(value).toByteArray());
    }

    /** Like {@link #campaign(String)}, for bytes. */
    public Leadership campaign(byte[] value) {
        long id = Core.randomId();
        return claim(id, value).await(hold -> new Leadership(core, hold, name, id), true);
    }

    /** Like {@link #campaign(String)}, without blocking. A cancel or a timeout of this future ends the candidacy. */
    public CompletableFuture<Leadership> campaignAsync(String value) {
        return campaignAsync(Arguments.utf8(value).toByteArray());
    }

    /** Like {@link #campaignAsync(String)}, for bytes. */
    public CompletableFuture<Leadership> campaignAsync(byte[] value) {
        long id = Core.randomId();
        return claim(id, value).async(hold -> new Leadership(core, hold, name, id));
    }

    /**
     * Runs the work in the background whenever this program is the leader. A loss interrupts the work. After its end, the
     * job campaigns again. It does the same if the work fails because of an outage, or with any error during one. If the
     * work returns, or fails at a healthy cluster, the job resigns, logs a warning, and ends with that result.
     */
    public <T> Job<T> lead(String value, Guard.Work<? super Leadership, T> work) {
        return lead(Arguments.utf8(value).toByteArray(), work);
    }

    /** Like {@link #lead(String, Guard.Work)}, for bytes. */
    public <T> Job<T> lead(byte[] value, Guard.Work<? super Leadership, T> work) {
        byte[] own = value.clone();
        return Job.start(
                core,
                "the candidate for " + name.toStringUtf8(),
                job -> new Candidate<>(core, job, ttlMs, work).run(() -> campaign(own)));
    }

    /** Reads the present leader. */
    public Optional<Leader> leader() {
        var request = LeaderRequest.newBuilder().setName(name).build();
        return leaderOf(Call.read(core, ElectionGrpc.getLeaderMethod(), request).await());
    }

    /**
     * Follows the leader, starting with the present one. Leaders that come and go during a broken connection are skipped.
     * An unread watch keeps only its newest entries.
     */
    public Watch<Optional<Leader>> observe() {
        return new Observer(core, name).open();
    }

    static Optional<Leader> leaderOf(LeaderResponse answer) {
        return answer.hasLeader() ? Optional.of(new Leader(answer.getLeader())) : Optional.empty();
    }

    private Claim<CampaignRequest, CampaignResponse> claim(long id, byte[] value) {
        var request = CampaignRequest.newBuilder()
                .setName(name)
                .setTtlMs(ttlMs)
                .setCampaignId(id)
                .setValue(ByteString.copyFrom(value))
                .build();
        var resign = ResignRequest.newBuilder().setName(name).setCampaignId(id).build();
        var protocol = new Claim.Protocol<>(
                "the leadership of " + name.toStringUtf8(),
                new Claim.Terms(name, id, true, null),
                ElectionGrpc.getCampaignMethod(),
                leftMs -> request.toBuilder().setWaitMs(Math.max(0, leftMs)).build(),
                grant -> AcquireResponse.newBuilder()
                        .setHeader(grant.getHeader())
                        .setKey(grant.getKey())
                        .setToken(grant.getTerm())
                        .setLeaseId(grant.getLeaseId())
                        .build(),
                () -> Call.idempotent(core, ElectionGrpc.getResignMethod(), resign));
        return new Claim<>(core, protocol, ttlMs, waitMs);
    }
}
