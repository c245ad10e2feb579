package quorate.spring;

import java.util.HashMap;
import java.util.List;
import org.springframework.cloud.client.DefaultServiceInstance;
import org.springframework.cloud.client.ServiceInstance;
import quorate.Instance;

/** An instance that a discovery client has found in Quorate. Its metadata includes {@code weight} and {@code zone}. */
public final class QuorateServiceInstance extends DefaultServiceInstance {
    /** The metadata that says that an instance serves https. */
    static final String SECURE = "secure";

    // Spring Cloud LoadBalancer reads these two from the metadata.
    static final String WEIGHT = "weight";
    static final String ZONE = "zone";

    private final List<String> tags;

    private QuorateServiceInstance(Instance instance) {
        super(
                instance.id(),
                instance.service(),
                host(instance.address()),
                instance.port(),
                Boolean.parseBoolean(instance.metadata().get(SECURE)),
                new HashMap<>(instance.metadata()));
        tags = instance.tags();
        getMetadata().put(WEIGHT, Integer.toString(instance.weight()));
        if (!instance.zone().isEmpty()) {
            getMetadata().put(ZONE, instance.zone());
        }
    }

    /** Returns the tags of the instance. */
    public List<String> getTags() {
        return tags;
    }

    /** Expired instances count only if the service has no others. */
    static List<ServiceInstance> usable(List<Instance> all) {
        boolean anyLive = all.stream().anyMatch(each -> !each.isExpired());
        return all.stream()
                .filter(each -> !anyLive || !each.isExpired())
                .<ServiceInstance>map(QuorateServiceInstance::new)
                .toList();
    }

    /** Spring builds URIs from the host, so an IPv6 address needs its brackets. */
    static String host(String address) {
        return address.contains(":") ? "[" + address + "]" : address;
    }
}
