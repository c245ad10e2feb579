package quorate;

import java.util.Iterator;

/** Moves a busy client to the leader, which saves each call two messages between members. Open streams stay where they are. */
final class LeaderSearch {
    /** A client is busy with this many calls in one period. Others stay spread over the members. */
    private static final int BUSY_CALLS = 100;

    private static final long BUSY_PERIOD_MS = 10_000;

    private final Core core;
    private int calls;
    private long periodEndMs = Loop.NEVER_MS;

    LeaderSearch(Core core) {
        this.core = core;
    }

    /** Notes a call that has needed the leader. */
    synchronized void countCall() {
        long nowMs = Loop.nowMs();
        if (nowMs > periodEndMs) {
            calls = 0;
            periodEndMs = nowMs + BUSY_PERIOD_MS;
        }
        if (++calls == BUSY_CALLS && core.settings.addresses().size() > 1) {
            core.loop.run(this::seek);
        }
    }

    private void seek() {
        Connection home = core.endpoints.pick();
        Core.when(home.check(), (answered, error) -> {
            if (error == null && home.leaderId != 0 && home.leaderId != home.memberId) {
                core.loop.run(() -> tryNext(home, core.settings.addresses().iterator()));
            }
        });
    }

    /** Runs on the loop, because a new connection reads the files of TLS. */
    private void tryNext(Connection home, Iterator<String> addresses) {
        while (addresses.hasNext()) {
            Connection candidate = core.endpoints.candidate(home, addresses.next());
            if (candidate != null) {
                Core.when(candidate.check(), (answered, error) -> {
                    core.endpoints.settle(home, candidate, error == null && candidate.memberId == home.leaderId);
                    core.loop.run(() -> tryNext(home, addresses));
                });
                return;
            }
        }
    }
}
