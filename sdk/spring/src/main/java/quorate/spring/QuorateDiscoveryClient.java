package quorate.spring;

import java.util.List;
import org.springframework.cloud.client.ServiceInstance;
import org.springframework.cloud.client.discovery.DiscoveryClient;

/** Gives Spring Cloud the healthy instances. During an outage, it repeats its last answers. */
record QuorateDiscoveryClient(Services services, int order) implements DiscoveryClient {
    @Override
    public String description() {
        return "Quorate";
    }

    @Override
    public List<ServiceInstance> getInstances(String name) {
        return services.instances(name).join();
    }

    @Override
    public List<String> getServices() {
        return services.names().join();
    }

    /** A failed probe would turn the application's health to DOWN. */
    @Override
    public void probe() {}

    @Override
    public int getOrder() {
        return order;
    }
}
