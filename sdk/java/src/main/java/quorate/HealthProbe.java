package quorate;

import java.util.concurrent.Callable;
import java.util.function.Consumer;

/**
 * Calls the health function of a registration. The loop runs all methods except {@link #evaluate}.
 *
 * <p>Each call has a thread that the client never waits for. The next call begins only after that thread has returned.
 */
final class HealthProbe {
    /** The function is null for a registration without one. */
    record Plan(Callable<Health> function, long intervalMs, long timeoutMs) {
        static final Plan NONE = new Plan(null, 2000, 5000);
    }

    /** All callers of the service can read the note, so it never has the message of an exception. */
    record Result(Health health, String note) {
        static final Result PASSING = new Result(Health.PASSING, "");
    }

    private final Loop loop;
    private final Plan plan;
    private final String label;
    private final Consumer<Result> changed;
    private final Loop.Timer timer;

    /** The loader of the registering thread knows the classes of an executable jar. */
    private final ClassLoader loader = Thread.currentThread().getContextClassLoader();

    private Thread running;
    private boolean isOverdue;
    private boolean stopped;
    private Result last;

    HealthProbe(Loop loop, Plan plan, String label, Consumer<Result> changed) {
        this.loop = loop;
        this.plan = plan;
        this.label = label;
        this.changed = changed;
        timer = loop.timer();
    }

    void call() {
        if (plan.function() == null) {
            changed.accept(Result.PASSING);
            return;
        }
        isOverdue = false;
        running = new Thread(Trace.detached(this::evaluate), "quorate-health");
        running.setDaemon(true);
        running.setContextClassLoader(loader);
        running.start();
        timer.set(plan.timeoutMs(), this::overdue);
    }

    void stop() {
        stopped = true;
        timer.cancel();
        if (running != null) {
            running.interrupt();
        }
    }

    private void evaluate() {
        try {
            Health health = plan.function().call();
            Result result = health == null || health == Health.PASSING
                    ? Result.PASSING
                    : new Result(health, "the health function has reported it");
            loop.run(() -> returned(result, ""));
        } catch (Throwable error) {
            var result = new Result(
                    Health.CRITICAL,
                    "the health function has thrown " + error.getClass().getName());
            String message = Secrecy.hasOpened ? null : error.getMessage();
            loop.run(() -> returned(result, message == null ? "" : ": " + message));
        }
    }

    private void overdue() {
        isOverdue = true;
        running.interrupt();
        long limitMs = plan.timeoutMs();
        String limit = limitMs % 1000 == 0 ? limitMs / 1000 + "s" : limitMs + "ms";
        publish(new Result(Health.CRITICAL, "the health function has not returned within " + limit), "");
    }

    private void returned(Result result, String detail) {
        running = null;
        if (!stopped) {
            timer.set(plan.intervalMs(), this::call);
            // A late result may be the effect of the interrupt.
            if (!isOverdue) {
                publish(result, detail);
            }
        }
    }

    private void publish(Result result, String detail) {
        if (result.equals(last)) {
            return;
        }
        if (!result.equals(Result.PASSING)) {
            Log.warn("%s has the health %s: %s%s", label, result.health(), result.note(), detail);
        } else if (last != null) {
            Log.warn("%s passes its health function again", label);
        }
        last = result;
        changed.accept(result);
    }
}
