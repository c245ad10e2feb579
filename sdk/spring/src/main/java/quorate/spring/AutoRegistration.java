package quorate.spring;

import java.util.Optional;
import java.util.concurrent.atomic.AtomicBoolean;
import org.springframework.boot.availability.AvailabilityChangeEvent;
import org.springframework.boot.availability.ReadinessState;
import org.springframework.cloud.client.discovery.event.InstancePreRegisteredEvent;
import org.springframework.cloud.client.discovery.event.InstanceRegisteredEvent;
import org.springframework.cloud.client.serviceregistry.AutoServiceRegistration;
import org.springframework.context.ApplicationContext;
import org.springframework.context.SmartLifecycle;
import org.springframework.context.event.EventListener;
import quorate.Registration.State;

/**
 * Keeps the application registered while it accepts traffic. Its phase is the last, so it stops before the web server does.
 */
final class AutoRegistration implements AutoServiceRegistration, SmartLifecycle {
    private final QuorateServiceRegistry registry;
    private final OwnRegistration own;
    private final ApplicationContext context;
    private volatile boolean running;
    private volatile boolean registered;
    private boolean ready;
    private boolean needsDrain;

    AutoRegistration(QuorateServiceRegistry registry, OwnRegistration own, ApplicationContext context) {
        this.registry = registry;
        this.own = own;
        this.context = context;
    }

    @EventListener
    synchronized void onReadiness(AvailabilityChangeEvent<ReadinessState> event) {
        ready = event.getState() == ReadinessState.ACCEPTING_TRAFFIC;
        update();
    }

    @Override
    public synchronized void start() {
        running = true;
        update();
    }

    @Override
    public synchronized void stop() {
        running = false;
        update();
        if (needsDrain) {
            needsDrain = false;
            try {
                // Callers learn of the removal a moment later, and their requests must still find the port open.
                Thread.sleep(own.settings.drain().toMillis());
            } catch (InterruptedException interrupted) {
                Thread.currentThread().interrupt();
            }
        }
    }

    @Override
    public boolean isRunning() {
        return running;
    }

    Optional<State> state() {
        return registered ? registry.state(own) : Optional.empty();
    }

    private void update() {
        boolean wanted = running && ready;
        if (wanted && !registered && own.isService()) {
            register();
        } else if (!wanted && registered) {
            registered = false;
            registry.deregister(own);
        }
    }

    private void register() {
        own.prepare();
        context.publishEvent(new InstancePreRegisteredEvent(this, own));
        var announced = new AtomicBoolean();
        registry.open(own).onState(state -> {
            if (state == State.REGISTERED && running && !announced.getAndSet(true)) {
                new Threads("quorate-registered", context.getClassLoader())
                        .execute(() -> context.publishEvent(new InstanceRegisteredEvent<>(this, own)));
            }
        });
        registered = true;
        needsDrain = true;
    }
}
