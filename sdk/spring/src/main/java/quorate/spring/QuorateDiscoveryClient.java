package quorate.spring;

import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.springframework.cloud.client.DefaultServiceInstance;
import org.springframework.cloud.client.ServiceInstance;
import org.springframework.cloud.client.discovery.DiscoveryClient;
import quorate.Instance;
import quorate.Quorate;
import quorate.QuorateException;

/** Gives Spring Cloud the healthy instances. During an outage, it repeats its last answers. */
final class QuorateDiscoveryClient implements DiscoveryClient {
    private final Quorate client;
    private final Services services;
    private volatile List<String> names = List.of();

    QuorateDiscoveryClient(Quorate client, Services services) {
        this.client = client;
        this.services = services;
    }

    @Override
    public String description() {
        return "Quorate";
    }

    @Override
    public List<ServiceInstance> getInstances(String name) {
        List<Instance> all = services.get(name).instances();
        boolean anyLive = all.stream().anyMatch(each -> !each.isExpired());
        return all.stream()
                .filter(each -> !anyLive || !each.isExpired())
                .map(QuorateDiscoveryClient::convert)
                .toList();
    }

    @Override
    public List<String> getServices() {
        try {
            if (client.state() == Quorate.State.CONNECTED) {
                names = client.services();
            }
        } catch (QuorateException error) {
            if (!Clients.isOutage(error)) {
                throw error;
            }
        }
        return names;
    }

    /** A failed probe would turn the application's health to DOWN. */
    @Override
    public void probe() {}

    private static ServiceInstance convert(Instance instance) {
        // Spring Cloud LoadBalancer reads the weight and the zone from the metadata.
        Map<String, String> metadata = new HashMap<>(instance.metadata());
        metadata.put("weight", Integer.toString(instance.weight()));
        if (!instance.zone().isEmpty()) {
            metadata.put("zone", instance.zone());
        }
        // Spring builds URIs from the host, so an IPv6 address needs its brackets.
        String host = instance.authority().substring(0, instance.authority().lastIndexOf(':'));
        boolean secure = Boolean.parseBoolean(metadata.get(AutoRegistration.SECURE));
        return new DefaultServiceInstance(instance.id(), instance.service(), host, instance.port(), secure, metadata);
    }
}
