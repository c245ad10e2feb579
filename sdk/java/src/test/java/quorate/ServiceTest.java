package quorate;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.util.List;
import java.util.Set;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;

class ServiceTest {
    private static Instance instance(String id, String zone, boolean expired) {
        return new Instance(quorate.v1.Instance.newBuilder()
                .setId(id)
                .setZone(zone)
                .setExpired(expired)
                .build());
    }

    private static Set<String> drawnInTheEast(Instance... all) {
        return Stream.generate(new Service.Members(List.of(all), "east")::draw)
                .limit(200)
                .map(Instance::id)
                .collect(Collectors.toSet());
    }

    @Test
    void expiredInstancesAreNotPreferred() {
        Instance expired = instance("expired", "east", true);
        Instance far = instance("far", "west", false);
        assertEquals(Set.of("near"), drawnInTheEast(expired, far, instance("near", "east", false)));
        assertEquals(Set.of("expired", "far"), drawnInTheEast(expired, far));
    }
}
