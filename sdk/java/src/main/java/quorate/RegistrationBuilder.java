package quorate;

import java.time.Duration;
import java.util.Arrays;
import java.util.Objects;
import java.util.concurrent.Callable;

/** The options of a registration. Each option returns a changed copy. */
public final class RegistrationBuilder {
    private static final long DRAIN_DEFAULT_MS = 1000;

    private final Core core;
    private final quorate.internal.v1.Instance instance;
    private final long ttlMs;
    private final long drainMs;
    private final HealthProbe.Plan plan;

    RegistrationBuilder(Core core, Instance instance) {
        this(core, instance.wire, Registrar.TTL_DEFAULT_MS, DRAIN_DEFAULT_MS, HealthProbe.Plan.NONE);
    }

    private RegistrationBuilder(
            Core core, quorate.internal.v1.Instance instance, long ttlMs, long drainMs, HealthProbe.Plan plan) {
        this.core = core;
        this.instance = instance;
        this.ttlMs = ttlMs;
        this.drainMs = drainMs;
        this.plan = plan;
    }

    /** Sets how long the instance outlives a dead program. The default is 15 s, and the minimum 1 s. */
    public RegistrationBuilder ttl(Duration ttl) {
        return new RegistrationBuilder(core, instance, Arguments.positiveMillis(ttl, "the TTL"), drainMs, plan);
    }

    /** Sets how long closing waits after it has deregistered, while the program still serves. The default is 1 s. */
    public RegistrationBuilder drain(Duration drain) {
        return new RegistrationBuilder(core, instance, ttlMs, Arguments.millis(drain, "the drain"), plan);
    }

    /** Replaces the checks that the members make. The instance is critical until they have passed. */
    public RegistrationBuilder checks(HealthCheck... checks) {
        var checked = instance.toBuilder().clearChecks();
        Arrays.stream(checks).forEach(check -> checked.addChecks(check.wire));
        return new RegistrationBuilder(core, checked.build(), ttlMs, drainMs, plan);
    }

    /**
     * Sets the health function. It runs on its own thread, before the registration and then regularly, and never twice at
     * once. An exception is critical, and null is passing. The worse of its result and {@link Registration#report} counts.
     */
    public RegistrationBuilder health(Callable<Health> function) {
        Objects.requireNonNull(function);
        return with(new HealthProbe.Plan(function, plan.intervalMs(), plan.timeoutMs()));
    }

    /** Like {@link #health}, for a function whose true is passing, and whose false is critical. */
    public RegistrationBuilder healthyIf(Callable<Boolean> function) {
        Objects.requireNonNull(function);
        return health(() -> function.call() ? Health.PASSING : Health.CRITICAL);
    }

    /** Sets the pause between two calls of the health function. The default is 2 s. */
    public RegistrationBuilder healthInterval(Duration interval) {
        long intervalMs = Arguments.positiveMillis(interval, "the interval");
        return with(new HealthProbe.Plan(plan.function(), intervalMs, plan.timeoutMs()));
    }

    /** Sets the time after which a call of the health function is critical, and is interrupted. The default is 5 s. */
    public RegistrationBuilder healthTimeout(Duration timeout) {
        long timeoutMs = Arguments.positiveMillis(timeout, "the timeout");
        return with(new HealthProbe.Plan(plan.function(), plan.intervalMs(), timeoutMs));
    }

    /**
     * Registers the instance, and keeps it registered. If a predecessor still has the id, this waits up to the TTL and 5 s
     * for its end. If that one has the same address and port, this returns at once, and takes over when it ends.
     */
    public Registration register() {
        return new Registrar(core, instance, ttlMs, drainMs, plan).open(false);
    }

    /** Like {@link #register}, but returns at once. It logs a refusal, and keeps trying. */
    public Registration registerInBackground() {
        return new Registrar(core, instance, ttlMs, drainMs, plan).open(true);
    }

    private RegistrationBuilder with(HealthProbe.Plan changed) {
        return new RegistrationBuilder(core, instance, ttlMs, drainMs, changed);
    }
}
