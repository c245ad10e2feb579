package quorate;

import java.util.LinkedHashMap;
import java.util.Map;

/**
 * Runs tasks after one fixed delay. Only the loop uses it.
 *
 * <p>Most tasks are removed before their time. A short timer for each would wake the loop's thread, so all share one.
 */
final class DelayedTasks {
    private final Loop loop;
    private final long delayMs;
    private final Map<Runnable, Long> dueAtMs = new LinkedHashMap<>();
    private boolean timerIsSet;

    DelayedTasks(Loop loop, long delayMs) {
        this.loop = loop;
        this.delayMs = delayMs;
    }

    void add(Runnable task) {
        dueAtMs.put(task, Loop.nowMs() + delayMs);
        setTimer(delayMs);
    }

    void remove(Runnable task) {
        dueAtMs.remove(task);
    }

    private void setTimer(long afterMs) {
        if (!timerIsSet) {
            timerIsSet = true;
            var unused = loop.after(afterMs, this::runDue);
        }
    }

    private void runDue() {
        timerIsSet = false;
        while (!dueAtMs.isEmpty()) {
            var first = dueAtMs.entrySet().iterator().next();
            long leftMs = first.getValue() - Loop.nowMs();
            if (leftMs > 0) {
                setTimer(leftMs);
                return;
            }
            Runnable task = first.getKey();
            dueAtMs.remove(task);
            task.run();
        }
    }
}
