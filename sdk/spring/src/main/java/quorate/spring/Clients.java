package quorate.spring;

import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.core.env.Environment;
import quorate.ClientBuilder;
import quorate.Quorate;
import quorate.QuorateException;

/** Connects with the properties of an environment. */
final class Clients {
    /** The variables of the library. Spring finds {@code quorate.tls-dir} in {@code QUORATE_TLS_DIR} too. */
    private static final List<String> SETTINGS = List.of(
            "at",
            "timeout",
            "user",
            "password",
            "password-file",
            "token",
            "token-file",
            "tls",
            "tls-dir",
            "ca",
            "cert",
            "key",
            "server-name",
            "cache-dir",
            "identity-file",
            "reader",
            "program");

    private Clients() {}

    static boolean enabled(Environment environment) {
        return environment.getProperty("quorate.enabled", Boolean.class, true);
    }

    static boolean keepsCopies(Environment environment) {
        return !environment.getProperty("quorate.cache-dir", "").isEmpty();
    }

    /** Succeeds during an outage too. Only an import that is not optional may keep an application from starting. */
    static Quorate connect(Environment environment) {
        Binder binder = Binder.get(environment);
        Map<String, String> variables = new HashMap<>();
        for (String name : SETTINGS) {
            String variable = "QUORATE_" + name.replace('-', '_').toUpperCase(Locale.ROOT);
            binder.bind("quorate." + name, String.class).ifBound(value -> variables.put(variable, value));
        }
        if (variables.getOrDefault("QUORATE_PROGRAM", "").isEmpty()) {
            binder.bind("spring.application.name", String.class)
                    .ifBound(name -> variables.put("QUORATE_PROGRAM", name));
        }
        binder.bind("quorate.endpoints", String[].class)
                .ifBound(list -> variables.put("QUORATE_ENDPOINTS", String.join(",", list)));
        // The library's own exit hook would close the client while Spring still serves requests.
        ClientBuilder builder = Quorate.builder(variables).closeAtExit(false).startOffline(true);
        binder.bind("quorate.shutdown-wait", Duration.class).ifBound(builder::shutdownWait);
        return builder.connect();
    }

    static boolean isOutage(QuorateException error) {
        return error.kind() == QuorateException.Kind.RETRY || error.kind() == QuorateException.Kind.RETRY_SAME_ID;
    }
}
