package quorate.spring;

import java.util.function.Function;
import org.springframework.cloud.client.ServiceInstance;
import org.springframework.cloud.client.discovery.ReactiveDiscoveryClient;
import reactor.core.publisher.Flux;
import reactor.core.publisher.Mono;

/** Gives the answers of {@link QuorateDiscoveryClient} without blocking. Each subscription asks anew, as Gateway expects. */
record QuorateReactiveDiscoveryClient(Services services, int order) implements ReactiveDiscoveryClient {
    @Override
    public String description() {
        return "Quorate";
    }

    @Override
    public Flux<ServiceInstance> getInstances(String name) {
        return Mono.fromFuture(() -> services.instances(name)).flatMapIterable(Function.identity());
    }

    @Override
    public Flux<String> getServices() {
        return Mono.fromFuture(services::names).flatMapIterable(Function.identity());
    }

    @Override
    public Mono<Void> reactiveProbe() {
        return Mono.empty();
    }

    @Override
    public int getOrder() {
        return order;
    }
}
