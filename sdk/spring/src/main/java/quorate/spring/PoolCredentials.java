package quorate.spring;

import com.zaxxer.hikari.HikariConfigMXBean;
import com.zaxxer.hikari.HikariDataSource;
import com.zaxxer.hikari.util.Credentials;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.util.List;
import java.util.Objects;
import java.util.Properties;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import javax.sql.DataSource;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.boot.context.properties.source.ConfigurationPropertyName;
import org.springframework.cloud.context.environment.EnvironmentChangeEvent;
import org.springframework.context.ApplicationContext;
import org.springframework.context.event.EventListener;
import org.springframework.core.Ordered;
import org.springframework.core.annotation.Order;

/**
 * Hands a changed user name and password to the running Hikari pool of the bean {@code dataSource}.
 *
 * <p>The pool gets those of a candidate only after a connection with them has succeeded.
 */
final class PoolCredentials {
    static final String BEAN = "quoratePoolCredentials";
    static final String USERNAME = "spring.datasource.username";
    static final String PASSWORD = "spring.datasource.password";
    static final List<String> NAMES = List.of(USERNAME, PASSWORD);
    private static final String POOL = "dataSource";

    /** An empty name leaves the user to the URL or the driver. */
    private record Login(String username, String password) {}

    private final ApplicationContext context;
    private final LiveProperties properties;

    /** Null if the application has no pool. */
    private Login applied;

    PoolCredentials(ApplicationContext context, LiveProperties properties) {
        this.context = context;
        this.properties = properties;
        applied = context.containsBean(POOL) ? read() : null;
    }

    /** Runs after a manual refresh has installed its values. */
    @EventListener(EnvironmentChangeEvent.class)
    @Order(Ordered.HIGHEST_PRECEDENCE + 1)
    void follow() throws SQLException, InterruptedException {
        String fault = apply();
        if (fault != null) {
            properties.refuse(fault);
        }
    }

    /** Returns why the candidate is refused, or null. */
    private synchronized String apply() throws SQLException, InterruptedException {
        Login next = applied == null ? null : read();
        if (Objects.equals(next, applied)) {
            return null;
        }
        HikariDataSource pool = pool(next);
        if (pool == null) {
            var live = Restarts.declaredLive(context.getEnvironment());
            boolean isOwn = Restarts.covers(live, ConfigurationPropertyName.of(PASSWORD));
            if (properties.hasCandidate() && !isOwn) {
                return Restarts.refusal("the credentials of this data source");
            }
        } else {
            String username = next.username().isEmpty() ? pool.getUsername() : next.username();
            String fault = properties.hasCandidate() ? tryOut(pool, username, next.password()) : null;
            if (fault != null) {
                return fault;
            }
            set(pool, username, next.password());
        }
        applied = next;
        return null;
    }

    private Login read() {
        Binder binder = Binder.get(context.getEnvironment());
        return new Login(
                binder.bind(USERNAME, String.class).orElse(""),
                binder.bind(PASSWORD, String.class).orElse(""));
    }

    /** Null unless the pool has its credentials from these properties. A lazy pool may have the next ones already. */
    private HikariDataSource pool(Login next) throws SQLException {
        if (!(context.getBean(POOL) instanceof DataSource source) || !source.isWrapperFor(HikariDataSource.class)) {
            return null;
        }
        HikariDataSource pool = source.unwrap(HikariDataSource.class);
        return pool.getJdbcUrl() != null && (has(pool, applied) || has(pool, next)) ? pool : null;
    }

    private static boolean has(HikariDataSource pool, Login login) {
        return login.password().equals(Objects.toString(pool.getPassword(), ""))
                && (login.username().isEmpty() || login.username().equals(pool.getUsername()));
    }

    /** Returns null if the database accepts the credentials. The driver's message may quote them. */
    private String tryOut(HikariDataSource pool, String username, String password) throws InterruptedException {
        var settings = new Properties();
        settings.putAll(pool.getDataSourceProperties());
        settings.put("password", password);
        if (username != null) {
            settings.put("user", username);
        }
        var attempt = new FutureTask<Void>(() -> {
            DriverManager.getConnection(pool.getJdbcUrl(), settings).close();
            return null;
        });
        new Threads("quorate-credentials", context.getClassLoader()).execute(attempt);
        try {
            attempt.get(pool.getConnectionTimeout(), TimeUnit.MILLISECONDS);
            return null;
        } catch (ExecutionException | TimeoutException failed) {
            String cause = failed.getCause() instanceof SQLException refusal
                    ? "SQL state " + refusal.getSQLState()
                    : Objects.requireNonNullElse(failed.getCause(), failed)
                            .getClass()
                            .getName();
            return "the database has given no connection for the new credentials (" + cause + ")";
        } finally {
            attempt.cancel(true);
        }
    }

    private static void set(HikariDataSource pool, String username, String password) {
        HikariConfigMXBean settings = pool.getHikariConfigMXBean();
        boolean isOtherUser = !Objects.equals(username, pool.getUsername());
        settings.setCredentials(Credentials.of(username, password));
        // Open connections outlast a new password, but would keep the rights of the old user.
        if (isOtherUser && pool.getHikariPoolMXBean() != null) {
            pool.getHikariPoolMXBean().softEvictConnections();
        }
    }
}
