package quorate;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.util.List;
import java.util.concurrent.atomic.AtomicLong;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;

class ServiceTest {
    private final AtomicLong clockMs = new AtomicLong();
    private final Balancer balancer = new Balancer("orders", "east", clockMs::get);
    private final Instance near = instance("near", "east", false);
    private final Instance far = instance("far", "west", false);

    private static Instance instance(String id, String zone, boolean expired) {
        return new Instance(quorate.internal.v1.Instance.newBuilder()
                .setId(id)
                .setZone(zone)
                .setExpired(expired)
                .build());
    }

    private long of200Picks(Instance wanted) {
        return Stream.generate(balancer::pick).limit(200).filter(wanted::equals).count();
    }

    @Test
    void expiredInstancesAreNotPreferred() {
        Instance expired = instance("expired", "east", true);
        balancer.replace(List.of(expired, far, near));
        assertEquals(200, of200Picks(near));
        balancer.replace(List.of(expired, far));
        assertEquals(200, of200Picks(far));
        balancer.report(far, false);
        assertEquals(200, of200Picks(expired));
    }

    @Test
    void aRestGrowsAndEndsWithOneTrial() {
        balancer.replace(List.of(far, near));
        balancer.report(near, false);
        clockMs.addAndGet(700);
        balancer.route(true).close();
        assertEquals(1, of200Picks(near), "a cancelled trial makes room for one more");
        balancer.report(near, false);
        clockMs.addAndGet(700);
        assertEquals(0, of200Picks(near));
        clockMs.addAndGet(700);
        assertEquals(1, of200Picks(near));
        clockMs.addAndGet(30_000);
        assertEquals(1, of200Picks(near), "a trial without a result expires");
        balancer.report(near, true);
        assertEquals(200, of200Picks(near));
    }
}
