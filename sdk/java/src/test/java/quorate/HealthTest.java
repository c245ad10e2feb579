package quorate;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;
import quorate.internal.v1.DiscoveryGrpc;
import quorate.internal.v1.ResolveRequest;

/** The conformance suite has the usual course of a health function, and of a drain. */
class HealthTest extends WithMember {
    /** An address for documentation, which no host has. */
    private static final String FOREIGN = "203.0.113.7";

    private RegistrationBuilder registration(String service) {
        return q.registration(Instance.of(service, "a", "127.0.0.1", 1))
                .ttl(LONG)
                .drain(Duration.ZERO)
                .healthInterval(Duration.ofMillis(10))
                .healthTimeout(LONG);
    }

    private quorate.internal.v1.Instance stored(String service) {
        var request = ResolveRequest.newBuilder().setService(service).setWorst(quorate.internal.v1.Health.MAINTENANCE);
        return Call.read(q.core, DiscoveryGrpc.getResolveMethod(), request.build())
                .await()
                .getInstances(0);
    }

    private Health health(String service) {
        return Health.of(stored(service).getHealth());
    }

    @Test
    void theWorseOfTheFunctionAndTheReportCounts() throws InterruptedException {
        var works = new AtomicBoolean();
        Registration me = registration("worse")
                .healthyIf(() -> {
                    if (!works.get()) {
                        throw new IllegalStateException("s3cret");
                    }
                    return true;
                })
                .register();
        me.report(Health.PASSING);
        assertEquals(Health.CRITICAL, health("worse"));
        assertEquals(
                "the health function has thrown java.lang.IllegalStateException",
                stored("worse").getHealthNote());
        me.report(Health.WARNING, "busy");
        works.set(true);
        await(Health.WARNING, () -> health("worse"));
        assertEquals(1, warnings("s3cret"));
    }

    @Test
    void anInstanceReturnsWithItsFunction() throws InterruptedException {
        var works = new AtomicBoolean();
        registration("returns").healthyIf(works::get).register();
        assertEquals(Health.CRITICAL, health("returns"));
        works.set(true);
        await(Health.PASSING, () -> health("returns"));
    }

    @Test
    void aStandbyWithAPassingFunctionDoesNotVouchForItsCheck() throws IOException, InterruptedException {
        // The test owns this port, and never answers.
        try (var port = new ServerSocket(0, 1, InetAddress.getLoopbackAddress())) {
            Registration holder = registration("unproven").register();
            Registration standby = registration("unproven")
                    .checks(HealthCheck.http("http://127.0.0.1:" + port.getLocalPort())
                            .interval(LONG)
                            .failures(3))
                    .healthyIf(() -> true)
                    .register();
            holder.close();
            await(Registration.State.REGISTERED, standby::state);
            assertEquals(Health.CRITICAL, health("unproven"));
        }
    }

    @Test
    void aFunctionThatIgnoresInterruptsRunsOnceAndDelaysNoClose() {
        var calls = new AtomicInteger();
        var gate = new CompletableFuture<Health>();
        Registration me = registration("hung")
                .health(() -> {
                    calls.incrementAndGet();
                    return gate.join();
                })
                .healthTimeout(Duration.ofMillis(200))
                .register();
        assertEquals(
                "the health function has not returned within 200ms",
                stored("hung").getHealthNote());
        me.close();
        q.close();
        assertTrue(calls.get() <= 1);
        gate.complete(null);
    }

    @Test
    void aReportAnswersATtlCheck() throws InterruptedException {
        Registration me = registration("ttl").checks(HealthCheck.ttl(LONG)).register();
        assertEquals(Health.CRITICAL, health("ttl"));
        me.report(Health.PASSING);
        await(Health.PASSING, () -> health("ttl"));
    }

    @Test
    void aReportBeforeTheFirstConfirmationAnswersATtlCheck() {
        Registration me = registration("early").checks(HealthCheck.ttl(LONG)).registerInBackground();
        me.report(Health.PASSING);
        assertEquals(Health.PASSING, health("early"));
    }

    @Test
    void aFunctionWithATtlCheckIsRefused() {
        var both = registration("both").checks(HealthCheck.ttl(LONG)).healthyIf(() -> true);
        for (Executable form : List.<Executable>of(both::register, both::registerInBackground)) {
            var error = assertThrows(QuorateException.class, form);
            assertEquals(QuorateException.Kind.FIX_REQUEST, error.kind());
            assertTrue(error.getMessage().contains("cannot be combined; remove the TTL check"), error.getMessage());
        }
        assertEquals(List.of(), q.range("/services/both/"));
    }

    @Test
    void aStandbyTakesOverWithTheWorseOfItsOwnResults() throws InterruptedException {
        Registration holder = registration("standby").register();
        Registration standby =
                registration("standby").health(() -> Health.WARNING).register();
        standby.report(Health.CRITICAL, "busy");
        assertEquals(Health.PASSING, health("standby"));
        holder.close();
        await(Registration.State.REGISTERED, standby::state);
        assertEquals(Health.CRITICAL, health("standby"));
        standby.report(Health.PASSING);
        assertEquals(Health.WARNING, health("standby"));
    }

    @Test
    void anUnspecifiedAddressIsFound() {
        for (String address : List.of("", "0.0.0.0", "::", "[::]")) {
            try (Registration me = register(Instance.of("found", "a", address, 1))) {
                assertEquals("127.0.0.1", me.address());
                assertEquals("127.0.0.1", stored("found").getAddress());
            }
        }
        assertFalse(OwnAddress.isMissing("10.0.0.0"));
    }

    /** The member has only loopback, so the test hands in other results. The case addresses-own changes a real address. */
    @Test
    void onlyAnotherRealAddressReplacesALostOne() throws InterruptedException {
        var registrar =
                new Registrar(q.core, Instance.of("moved", "a", 1).wire, LONG.toMillis(), 0, HealthProbe.Plan.NONE);
        try (Registration me = registrar.open(false)) {
            long lease = q.get("/services/moved/a").orElseThrow().leaseId();
            q.core.loop.run(() -> registrar.foundAddress(FOREIGN, null));
            await(FOREIGN, () -> stored("moved").getAddress());
            List<Runnable> setbacks = List.of(
                    () -> registrar.foundAddress("127.0.0.1", null),
                    () -> registrar.foundAddress("0:0:0:0:0:0:0:1", null),
                    () -> registrar.foundAddress(
                            null, Failure.unanswered("no route").thrown()),
                    registrar::late);
            for (Runnable setback : setbacks) {
                q.core.loop.run(setback);
                me.report(Health.PASSING);
                assertEquals(FOREIGN, stored("moved").getAddress());
            }
            assertEquals(lease, q.get("/services/moved/a").orElseThrow().leaseId());
        }
        assertTrue(OwnAddress.isLost(FOREIGN));
        assertFalse(OwnAddress.isLost("127.0.0.1"));
    }

    @Test
    void aNamedAddressStaysAlthoughTheHostLacksIt() {
        try (Registration me = register(Instance.of("named", "a", FOREIGN, 1))) {
            assertEquals(FOREIGN, me.address());
        }
    }

    @Test
    void theClientStillWorksWhileItDrains() throws InterruptedException {
        registration("drained").drain(LONG).register();
        var closing = new Thread(q::close);
        closing.start();
        await(List.of(), () -> q.range("/services/drained/"));
        await(Thread.State.TIMED_WAITING, closing::getState);
        q.lock("/drained").call(guard -> guard.put("/drained-write", "1"));
        closing.interrupt();
        closing.join();
    }
}
