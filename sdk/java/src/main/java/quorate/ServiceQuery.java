package quorate;

import java.util.List;
import java.util.Objects;
import quorate.internal.v1.WatchServiceRequest;

/** Selects instances of a service. Each method returns a changed copy. */
public final class ServiceQuery {
    final WatchServiceRequest request;

    /** Empty for no preference. */
    final String preferredZone;

    private ServiceQuery(WatchServiceRequest.Builder request, String preferredZone) {
        this.request = request.build();
        this.preferredZone = preferredZone;
    }

    /** Selects all instances that are {@link Health#PASSING} or {@link Health#WARNING}. */
    public static ServiceQuery of(String service) {
        return new ServiceQuery(WatchServiceRequest.newBuilder().setService(service), "");
    }

    /** Selects only instances that have all these tags too. */
    public ServiceQuery tagged(String... tags) {
        return new ServiceQuery(request.toBuilder().addAllTags(List.of(tags)), preferredZone);
    }

    /** Selects only instances of this zone. */
    public ServiceQuery inZone(String zone) {
        return new ServiceQuery(request.toBuilder().setZone(zone), preferredZone);
    }

    /** Lets {@link Service#pick} stay in this zone as long as it has live instances. */
    public ServiceQuery preferZone(String zone) {
        return new ServiceQuery(request.toBuilder(), Objects.requireNonNull(zone));
    }
}
