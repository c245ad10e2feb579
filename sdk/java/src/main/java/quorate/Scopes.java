package quorate;

import java.util.Deque;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.stream.Stream;
import quorate.internal.google.protobuf.ByteString;

/** Knows which thread has taken which lock, and so finds a thread that would wait for itself. */
final class Scopes {
    private record Scope(ByteString name, Thread thread) {
        static Scope of(Guard guard) {
            return new Scope(guard.hold.key.terms().name(), guard.thread);
        }
    }

    /** The guards of {@link FencedLock}s. They stay after a loss, until their threads unlock. */
    final Map<FencedLock.Holder, Deque<Guard>> locked = new ConcurrentHashMap<>();

    private final Map<Scope, List<Guard>> guards = new ConcurrentHashMap<>();
    private final AtomicBoolean warned = new AtomicBoolean();

    void add(Guard guard) {
        guards.merge(
                Scope.of(guard),
                List.of(guard),
                (outer, inner) -> Stream.concat(outer.stream().filter(Guard::isHeld), inner.stream())
                        .toList());
    }

    void remove(Guard guard) {
        guards.computeIfPresent(Scope.of(guard), (scope, all) -> {
            List<Guard> others =
                    all.stream().filter(each -> !each.equals(guard)).toList();
            return others.isEmpty() ? null : others;
        });
    }

    void checkWait(Claim.Terms wanted, String label) {
        for (Guard outer : guards.getOrDefault(new Scope(wanted.name(), Thread.currentThread()), List.of())) {
            checkWait(outer, wanted, label);
        }
    }

    private void checkWait(Guard outer, Claim.Terms wanted, String label) {
        Claim.Terms held = outer.hold.key.terms();
        if (!outer.isHeld() || wanted.joins(held) || !(wanted.isAlone() || held.isAlone())) {
            return;
        }
        if (outer.isWorking() || wanted.hasOwnerOf(held)) {
            String advice = "pass the guard on, or use reentrant() with one mode";
            String text = "this thread already holds " + label + ", and would wait for itself; " + advice;
            throw Failure.local(QuorateException.Kind.FIX_REQUEST, Reason.LOCK_CONFLICT, text)
                    .exception();
        }
        // The thread may have given its bare guard to another thread, and then waits rightly.
        if (!warned.getAndSet(true)) {
            Log.warn("a thread waits for %s, which it has taken itself; a nested lock needs reentrant()", label);
        }
    }
}
