package quorate;

import java.net.ConnectException;
import java.net.NoRouteToHostException;
import java.net.UnknownHostException;
import java.net.http.HttpConnectTimeoutException;
import java.util.Arrays;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.ThreadLocalRandom;
import java.util.function.LongSupplier;
import java.util.function.Predicate;
import java.util.stream.Stream;
import javax.net.ssl.SSLHandshakeException;

/** Chooses the instances for the requests to one service, and decides on retries. One lock guards all its state. */
final class Balancer {
    private static final int ATTEMPTS = 4;

    // The budget of retries starts full, and grows with time and with successes.
    private static final double RETRIES_PER_SECOND = 10;
    private static final double RETRIES_PER_SUCCESS = 0.2;
    private static final double RETRIES_MAX = 100;

    private final String service;
    private final String zone;
    private final LongSupplier clockMs;
    private volatile List<Instance> all = List.of();
    private Map<Target, Breaker> breakers = Map.of();
    private Lottery lottery;
    private double budget;
    private long budgetAtMs = Loop.NEVER_MS;

    /** An instance that moves to another address gets a new breaker. */
    private record Target(String id, String address, int port) {
        static Target of(Instance instance) {
            return new Target(instance.id(), instance.address(), instance.port());
        }
    }

    Balancer(String service, String zone, LongSupplier clockMs) {
        this.service = service;
        this.zone = zone;
        this.clockMs = clockMs;
    }

    static boolean isUnsent(Throwable error) {
        return Stream.iterate(error, Objects::nonNull, Throwable::getCause)
                .anyMatch(cause -> cause instanceof ConnectException
                        || cause instanceof HttpConnectTimeoutException
                        || cause instanceof NoRouteToHostException
                        || cause instanceof UnknownHostException
                        || cause instanceof SSLHandshakeException);
    }

    List<Instance> all() {
        return all;
    }

    synchronized void replace(List<Instance> instances) {
        Map<Target, Breaker> kept = new HashMap<>();
        instances.stream()
                .map(Target::of)
                .forEach(target -> kept.put(target, Objects.requireNonNullElseGet(breakers.get(target), Breaker::new)));
        breakers = kept;
        lottery = new Lottery(instances);
        all = instances;
    }

    Instance pick() {
        return route(false).instance();
    }

    synchronized Route route(boolean repeatable) {
        if (all.isEmpty()) {
            String text = "the service " + service + " has no healthy instance that matches";
            throw Failure.local(QuorateException.Kind.RETRY, Reason.INSTANCE_NOT_FOUND, text)
                    .exception();
        }
        Instance drawn = lottery.draw();
        return new Route(repeatable, admits(drawn) ? drawn : drawFrom(all));
    }

    synchronized void report(Instance instance, boolean works) {
        Breaker breaker = breakers.get(Target.of(instance));
        if (breaker != null && works) {
            succeed(instance, breaker, Breaker.Role.TRIAL);
        } else if (breaker != null) {
            fail(instance, breaker, Breaker.Role.TRIAL, true, "the program has reported a failure");
        }
    }

    private void succeed(Instance instance, Breaker breaker, Breaker.Role role) {
        boolean wasOpen = breaker.isOpen();
        breaker.succeeded(clockMs.getAsLong(), role);
        if (wasOpen && !breaker.isOpen()) {
            Log.warn("calling the instance %s/%s again", service, instance.id());
        }
    }

    private void fail(Instance instance, Breaker breaker, Breaker.Role role, boolean atOnce, String cause) {
        boolean wasOpen = breaker.isOpen();
        breaker.failed(clockMs.getAsLong(), role, atOnce);
        if (!wasOpen && breaker.isOpen()) {
            Log.warn(
                    "stopped calling the instance %s/%s at %s: %s",
                    service, instance.id(), instance.authority(), cause);
        }
    }

    private boolean admits(Instance instance) {
        return breakers.get(Target.of(instance)).admits(clockMs.getAsLong());
    }

    private Instance drawFrom(List<Instance> candidates) {
        return new Lottery(prefer(candidates, this::admits)).draw();
    }

    private static List<Instance> prefer(List<Instance> candidates, Predicate<Instance> isBetter) {
        List<Instance> better = candidates.stream().filter(isBetter).toList();
        return better.isEmpty() ? candidates : better;
    }

    synchronized boolean spendRetry() {
        long nowMs = clockMs.getAsLong();
        double grown = budget + (nowMs - budgetAtMs) / 1000.0 * RETRIES_PER_SECOND;
        budget = Math.min(grown, RETRIES_MAX);
        budgetAtMs = nowMs;
        if (budget < 1) {
            return false;
        }
        budget--;
        return true;
    }

    /** The instances that one request tries. Closing it without a result counts as no failure. */
    final class Route implements AutoCloseable {
        private final boolean repeatable;
        private final Set<Target> tried = new HashSet<>();
        private volatile Instance instance;
        private Breaker.Role role;
        private int sent;

        /** Null once the request has ended. */
        private Breaker breaker;

        private Route(boolean repeatable, Instance first) {
            this.repeatable = repeatable;
            begin(first);
        }

        Instance instance() {
            return instance;
        }

        /** Returns true if the request goes on, at the new {@link #instance}. */
        boolean answered(boolean isFailure) {
            if (isFailure) {
                return failed(false, "it has repeatedly answered that it cannot serve");
            }
            synchronized (Balancer.this) {
                if (breaker != null) {
                    succeed(instance, breaker, role);
                    breaker = null;
                    budget = Math.min(budget + RETRIES_PER_SUCCESS, RETRIES_MAX);
                }
                return false;
            }
        }

        /** Returns true if the request goes on, at the new {@link #instance}. */
        boolean failed(boolean unsent, Throwable error) {
            // The message of an error may have a URL.
            String type = error.getClass().getName();
            return failed(unsent, unsent ? "no connection (" + type + ")" : "repeated failures (" + type + ")");
        }

        private boolean failed(boolean unsent, String cause) {
            synchronized (Balancer.this) {
                if (breaker == null) {
                    return false;
                }
                fail(instance, breaker, role, unsent, cause);
                breaker = null;
                tried.add(Target.of(instance));
                List<Instance> others = all.stream()
                        .filter(each -> !tried.contains(Target.of(each)))
                        .toList();
                boolean goesOn = !others.isEmpty() && (unsent || (repeatable && ++sent < ATTEMPTS && spendRetry()));
                if (goesOn) {
                    begin(drawFrom(others));
                }
                return goesOn;
            }
        }

        @Override
        public void close() {
            synchronized (Balancer.this) {
                if (breaker != null) {
                    breaker.dropped(clockMs.getAsLong(), role);
                    breaker = null;
                }
            }
        }

        private void begin(Instance next) {
            instance = next;
            breaker = breakers.get(Target.of(next));
            role = breaker.begin(clockMs.getAsLong());
        }
    }

    /** The best of some instances, prepared for draws by weight. */
    private final class Lottery {
        private final List<Instance> preferred;

        /** The sum of the weights up to and including each preferred instance. */
        private final long[] sums;

        Lottery(List<Instance> candidates) {
            preferred = prefer(
                    prefer(candidates, each -> !each.isExpired()),
                    each -> zone.isEmpty() || each.zone().equals(zone));
            sums = new long[preferred.size()];
            for (int at = 0; at < sums.length; at++) {
                sums[at] = (at == 0 ? 0 : sums[at - 1]) + preferred.get(at).weight();
            }
        }

        Instance draw() {
            int at = Arrays.binarySearch(sums, 1 + ThreadLocalRandom.current().nextLong(sums[sums.length - 1]));
            return preferred.get(at < 0 ? -at - 1 : at);
        }
    }
}
