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
import org.apache.commons.logging.Log;
import org.apache.commons.logging.LogFactory;
import org.springframework.beans.factory.DisposableBean;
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
 * <p>The pool gets them only after a connection with them has succeeded. A failure refuses a candidate. Stored credentials are
 * tried again, because the database may be down.
 */
final class PoolCredentials implements DisposableBean {
    static final String BEAN = "quoratePoolCredentials";
    static final String USERNAME = "spring.datasource.username";
    static final String PASSWORD = "spring.datasource.password";
    static final List<String> NAMES = List.of(USERNAME, PASSWORD);
    private static final String POOL = "dataSource";
    private static final Log LOG = LogFactory.getLog(PoolCredentials.class);

    /** The pause between the attempts with credentials that have given no connection. */
    private static final long RETRY_MS = 2000;

    /** An empty name leaves the user to the URL or the driver. */
    private record Login(String username, String password) {}

    private final ApplicationContext context;
    private final LiveProperties properties;
    private final Threads threads;
    private volatile boolean closed;
    private boolean hasRetry;

    /** The credentials that the pool has. Null if the application has no pool. */
    private Login applied;

    PoolCredentials(ApplicationContext context, LiveProperties properties) {
        this.context = context;
        this.properties = properties;
        threads = new Threads("quorate-credentials", context.getClassLoader());
        applied = context.containsBean(POOL) ? read() : null;
    }

    /** Runs after a manual refresh has installed its values. */
    @EventListener(EnvironmentChangeEvent.class)
    @Order(Ordered.HIGHEST_PRECEDENCE + 1)
    void follow() {
        String fault = apply();
        if (fault != null && !properties.refuseInstalled(fault)) {
            LOG.warn("the pool keeps its credentials, and tries the new ones again: " + fault);
            retryLater();
        }
    }

    @Override
    public void destroy() {
        closed = true;
    }

    /** Returns why the pool has not got the present credentials, or null. */
    private synchronized String apply() {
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
            applied = next;
            return null;
        }
        String fault = tryOut(pool, next);
        if (fault == null) {
            applied = next;
        }
        // Also after a failure, because a lazy pool may have been created with the next credentials.
        if (!has(pool, applied)) {
            set(pool, applied);
        }
        return fault;
    }

    private synchronized void retryLater() {
        if (!hasRetry) {
            hasRetry = true;
            threads.after(RETRY_MS, this::retry);
        }
    }

    private synchronized void retry() {
        hasRetry = false;
        if (closed) {
            return;
        }
        if (apply() == null) {
            LOG.warn("the pool has the configured credentials again");
        } else {
            retryLater();
        }
    }

    private Login read() {
        Binder binder = Binder.get(context.getEnvironment());
        return new Login(
                binder.bind(USERNAME, String.class).orElse(""),
                binder.bind(PASSWORD, String.class).orElse(""));
    }

    /** Null unless the pool has its credentials from these properties. A lazy pool may have the next ones already. */
    private HikariDataSource pool(Login next) {
        try {
            if (!(context.getBean(POOL) instanceof DataSource source) || !source.isWrapperFor(HikariDataSource.class)) {
                return null;
            }
            HikariDataSource pool = source.unwrap(HikariDataSource.class);
            return pool.getJdbcUrl() != null && (has(pool, applied) || has(pool, next)) ? pool : null;
        } catch (SQLException otherPool) {
            return null;
        }
    }

    private static boolean has(HikariDataSource pool, Login login) {
        return login.password().equals(Objects.toString(pool.getPassword(), ""))
                && (login.username().isEmpty() || login.username().equals(pool.getUsername()));
    }

    /** Returns null if the database accepts the credentials. The driver's message may quote them. */
    private String tryOut(HikariDataSource pool, Login login) {
        String username = username(pool, login);
        var settings = new Properties();
        settings.putAll(pool.getDataSourceProperties());
        settings.put("password", login.password());
        if (username != null) {
            settings.put("user", username);
        }
        var attempt = new FutureTask<Void>(() -> {
            DriverManager.getConnection(pool.getJdbcUrl(), settings).close();
            return null;
        });
        threads.execute(attempt);
        try {
            attempt.get(pool.getConnectionTimeout(), TimeUnit.MILLISECONDS);
            return null;
        } catch (InterruptedException interrupted) {
            Thread.currentThread().interrupt();
            return "the attempt with the new credentials was interrupted";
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

    private static String username(HikariDataSource pool, Login login) {
        return login.username().isEmpty() ? pool.getUsername() : login.username();
    }

    private static void set(HikariDataSource pool, Login login) {
        String username = username(pool, login);
        HikariConfigMXBean settings = pool.getHikariConfigMXBean();
        boolean isOtherUser = !Objects.equals(username, pool.getUsername());
        settings.setCredentials(Credentials.of(username, login.password()));
        // Open connections outlast a new password, but would keep the rights of the old user.
        if (isOtherUser && pool.getHikariPoolMXBean() != null) {
            pool.getHikariPoolMXBean().softEvictConnections();
        }
    }
}
