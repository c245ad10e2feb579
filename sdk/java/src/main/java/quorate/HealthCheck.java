package quorate;

import java.time.Duration;

/** A check that the members make of an instance. Each option returns a changed copy. */
public final class HealthCheck {
    final quorate.internal.v1.HealthCheck wire;

    private HealthCheck(quorate.internal.v1.HealthCheck.Builder wire) {
        this.wire = wire.build();
    }

    /** Sends a GET to this URL. The status 2xx is passing, 429 is a warning, and any other is critical. */
    public static HealthCheck http(String url) {
        return new HealthCheck(quorate.internal.v1.HealthCheck.newBuilder().setHttp(url));
    }

    /** Connects to this {@code host:port}. */
    public static HealthCheck tcp(String address) {
        return new HealthCheck(quorate.internal.v1.HealthCheck.newBuilder().setTcp(address));
    }

    /** Calls {@code grpc.health.v1} at {@code host:port} or {@code host:port/service}. */
    public static HealthCheck grpc(String target) {
        return new HealthCheck(quorate.internal.v1.HealthCheck.newBuilder().setGrpc(target));
    }

    /** Expects a call of {@link Registration#report} at least this often. It cannot be combined with a health function. */
    public static HealthCheck ttl(Duration ttl) {
        return new HealthCheck(
                quorate.internal.v1.HealthCheck.newBuilder().setTtlMs(Arguments.positiveMillis(ttl, "the TTL")));
    }

    /** Sets the time between two checks, from 1 s to a day. The default is 10 s. */
    public HealthCheck interval(Duration interval) {
        return new HealthCheck(wire.toBuilder().setIntervalMs(Arguments.positiveMillis(interval, "the interval")));
    }

    /** Sets the longest wait for an answer. The default is 5 s, or the interval if that is shorter. */
    public HealthCheck timeout(Duration timeout) {
        return new HealthCheck(wire.toBuilder().setTimeoutMs(Arguments.positiveMillis(timeout, "the timeout")));
    }

    /** Sets how many successes in a row make the check pass, from 1 to 100. The default is 1. */
    public HealthCheck passes(int passes) {
        Arguments.positive(passes, "the number of passes");
        return new HealthCheck(wire.toBuilder().setPasses(passes));
    }

    /** Sets how many failures in a row make the check critical, from 1 to 100. The default is 3. */
    public HealthCheck failures(int failures) {
        Arguments.positive(failures, "the number of failures");
        return new HealthCheck(wire.toBuilder().setFailures(failures));
    }

    /** Accepts any certificate of the instance. */
    public HealthCheck tlsSkipVerify() {
        return new HealthCheck(wire.toBuilder().setTlsSkipVerify(true));
    }

    /** Expects this name in the certificate, instead of the host of the check. */
    public HealthCheck tlsServerName(String name) {
        return new HealthCheck(wire.toBuilder().setTlsServerName(name));
    }

    /** Makes a gRPC check use TLS. */
    public HealthCheck grpcTls() {
        return new HealthCheck(wire.toBuilder().setGrpcTls(true));
    }
}
