package quorate;

import java.nio.file.Path;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;

/**
 * The settings of a client. Each method replaces the variable that it names. Files with secrets and certificates are read
 * again when they change. A builder is not safe for use by several threads.
 */
public final class ClientBuilder {
    private static final String PREFIX = "QUORATE_";

    private final Map<String, String> values = new HashMap<>();
    private boolean startOffline;
    private long shutdownWaitMs = 5000;
    private boolean closeAtExit = true;

    ClientBuilder(Map<String, String> variables) {
        variables.forEach((name, value) -> {
            if (name.startsWith(PREFIX) && !value.isEmpty()) {
                values.put(name.substring(PREFIX.length()), value);
            }
        });
    }

    /** Sets {@code QUORATE_ENDPOINTS}: the members as {@code host:port}. The default is {@code 127.0.0.1:2379}. */
    public ClientBuilder endpoints(String... endpoints) {
        values.remove("AT");
        return set("ENDPOINTS", String.join(",", endpoints));
    }

    /** Sets {@code QUORATE_TIMEOUT}: the limit of a call with its retries. The default is 5 s. Locks wait longer. */
    public ClientBuilder timeout(Duration timeout) {
        return set("TIMEOUT", Arguments.positiveMillis(timeout, "the timeout") + "ms");
    }

    /** Sets {@code QUORATE_USER} and {@code QUORATE_PASSWORD}, and removes other credentials. */
    public ClientBuilder user(String name, String password) {
        return withoutCredentials().set("USER", name).set("PASSWORD", password);
    }

    /** Sets {@code QUORATE_USER} and {@code QUORATE_PASSWORD_FILE}, and removes other credentials. */
    public ClientBuilder user(String name, Path passwordFile) {
        return withoutCredentials().set("USER", name).set("PASSWORD_FILE", passwordFile);
    }

    /** Sets {@code QUORATE_TOKEN} to an API token, and removes other credentials. */
    public ClientBuilder token(String token) {
        return withoutCredentials().set("TOKEN", token);
    }

    /** Sets {@code QUORATE_TOKEN_FILE}, and removes other credentials. */
    public ClientBuilder tokenFile(Path file) {
        return withoutCredentials().set("TOKEN_FILE", file);
    }

    /** Sets {@code QUORATE_TLS}: uses TLS with the CAs of the JVM. Each other TLS setting turns TLS on too. */
    public ClientBuilder tls() {
        return set("TLS", true);
    }

    /** Sets {@code QUORATE_TLS_DIR}: a folder with {@code ca.crt}, and perhaps {@code client.crt} and {@code client.key}. */
    public ClientBuilder tlsDir(Path folder) {
        return set("TLS_DIR", folder);
    }

    /** Sets {@code QUORATE_CA}: the PEM file of the CA that has signed the members' certificates. */
    public ClientBuilder ca(Path file) {
        return set("CA", file);
    }

    /** Sets {@code QUORATE_CERT} and {@code QUORATE_KEY}: the PEM files of the client's certificate and key. */
    public ClientBuilder certificate(Path certificate, Path key) {
        return set("CERT", certificate).set("KEY", key);
    }

    /** Sets {@code QUORATE_SERVER_NAME}: the name in the members' certificates, if it is not that of the endpoints. */
    public ClientBuilder serverName(String name) {
        return set("SERVER_NAME", name);
    }

    /**
     * Sets {@code QUORATE_CACHE_DIR}: a folder for copies of caches, configurations and services. During an outage,
     * {@link #connect} then succeeds, and they open from their copies. Several processes may share the folder.
     */
    public ClientBuilder cacheDir(Path folder) {
        return set("CACHE_DIR", folder);
    }

    /** Sets {@code QUORATE_IDENTITY_FILE}: the secret keys with which typed configurations open sealed values. */
    public ClientBuilder identityFile(Path file) {
        return set("IDENTITY_FILE", file);
    }

    /** Sets {@code QUORATE_READER}: the name under which configurations take part in rollouts. The default is {@code HOST-PID}. */
    public ClientBuilder reader(String name) {
        return set("READER", name);
    }

    /** Sets {@code QUORATE_PROGRAM}: the program to which the readers belong. Each step of a rollout tries each program. */
    public ClientBuilder program(String name) {
        return set("PROGRAM", name);
    }

    /** Lets {@link #connect} succeed during an outage even without {@link #cacheDir}. */
    public ClientBuilder startOffline(boolean allowed) {
        startOffline = allowed;
        return this;
    }

    /** Sets how long {@link Quorate#close} waits for work that holds a lock. The default is 5 s. */
    public ClientBuilder shutdownWait(Duration limit) {
        shutdownWaitMs = Arguments.millis(limit, "the wait");
        return this;
    }

    /** By default, a shutdown hook closes the client. Hooks run concurrently, so pass false if your own uses the client. */
    public ClientBuilder closeAtExit(boolean closes) {
        closeAtExit = closes;
        return this;
    }

    /**
     * Reaches a member, and logs in if there is a user.
     *
     * @throws QuorateException if a setting is wrong or no member answers. The message names the cause.
     */
    public Quorate connect() {
        return Quorate.connect(settings());
    }

    Settings settings() {
        return Settings.of(values, new Settings.Lifetime(startOffline, shutdownWaitMs, closeAtExit));
    }

    private ClientBuilder withoutCredentials() {
        List.of("USER", "PASSWORD", "PASSWORD_FILE", "TOKEN", "TOKEN_FILE").forEach(values::remove);
        return this;
    }

    private ClientBuilder set(String name, Object value) {
        values.put(name, value.toString());
        return this;
    }
}
