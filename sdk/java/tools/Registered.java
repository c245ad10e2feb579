import java.time.Duration;
import java.util.Locale;
import quorate.Health;
import quorate.HealthCheck;
import quorate.Instance;
import quorate.Quorate;
import quorate.Registration;
import quorate.RegistrationBuilder;

/** The adapter's handle of a registration, with a health function that the runner steers. */
final class Registered implements AutoCloseable {
    Registration registration;
    private String mode;

    static Adapter.Opened open(Quorate q, Request r) {
        var handle = new Registered();
        RegistrationBuilder builder = q.registration(instance(r))
                .drain(r.millis("drain_ms").orElse(Duration.ZERO))
                .checks(r.objects("checks").map(Registered::check).toArray(HealthCheck[]::new));
        builder = r.millis("ttl_ms").map(builder::ttl).orElse(builder);
        builder = r.millis("health_interval_ms").map(builder::healthInterval).orElse(builder);
        builder = r.millis("health_timeout_ms").map(builder::healthTimeout).orElse(builder);
        if (r.has("health")) {
            handle.setHealth(r.text("health"));
            builder = builder.health(handle::health);
        }
        handle.registration = r.isTrue("background") ? builder.registerInBackground() : builder.register();
        return new Adapter.Opened(
                handle,
                new Json(),
                events -> handle.registration.onState(
                        state -> events.accept(Json.of("event", "state").with("state", Json.name(state)))));
    }

    synchronized void setHealth(String next) {
        mode = next;
        notifyAll();
    }

    @Override
    public void close() {
        registration.close();
    }

    private synchronized Health health() throws InterruptedException {
        while (mode.equals("hang")) {
            wait();
        }
        if (mode.equals("throw")) {
            throw new IllegalStateException("12-secret");
        }
        return Health.valueOf(mode.toUpperCase(Locale.ROOT));
    }

    private static Instance instance(Request r) {
        String address = r.optional("address").orElse("");
        Instance instance = Instance.of(r.text("service"), r.text("instance"), address, (int) r.number("port"))
                .withTags(r.texts("tags"))
                .withZone(r.optional("zone").orElse(""));
        return r.has("weight") ? instance.withWeight((int) r.number("weight")) : instance;
    }

    private static HealthCheck check(Request r) {
        HealthCheck check = r.optional("http")
                .map(HealthCheck::http)
                .or(() -> r.optional("tcp").map(HealthCheck::tcp))
                .or(() -> r.millis("ttl_ms").map(HealthCheck::ttl))
                .orElseGet(() -> HealthCheck.grpc(r.text("grpc")));
        check = r.millis("interval_ms").map(check::interval).orElse(check);
        return r.has("failures") ? check.failures((int) r.number("failures")) : check;
    }
}
