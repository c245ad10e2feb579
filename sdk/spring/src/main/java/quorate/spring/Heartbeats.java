package quorate.spring;

import java.time.Duration;
import java.util.Optional;
import org.apache.commons.logging.Log;
import org.apache.commons.logging.LogFactory;
import org.springframework.cloud.client.discovery.event.HeartbeatEvent;
import org.springframework.context.ApplicationContext;
import org.springframework.context.SmartLifecycle;
import quorate.Changes;
import quorate.Quorate;
import quorate.QuorateException;
import quorate.Reason;
import quorate.SealedText;
import quorate.Watch;

/**
 * Publishes a {@code HeartbeatEvent} after services have changed. Gateway then reads its routes again.
 *
 * <p>A watch of all instances finds new services, and costs nothing while the fleet is idle. Without the right for that watch,
 * this class polls the list of names, which the cluster filters by the caller's rights.
 */
final class Heartbeats implements SmartLifecycle {
    private static final Log LOG = LogFactory.getLog(Heartbeats.class);

    /** All changes within this time share one event, because a listener may read the whole catalog. */
    private static final long ROUND_MS = 500;

    /** Without a watch, the names are read once in this number of rounds: each 5 s. */
    private static final int POLL_ROUNDS = 10;

    private final Quorate client;
    private final Services services;
    private final ApplicationContext context;
    private volatile Runnable stopper;

    Heartbeats(Quorate client, Services services, ApplicationContext context) {
        this.client = client;
        this.services = services;
        this.context = context;
    }

    @Override
    public void start() {
        var follower = new Follower();
        Thread thread = new Threads("quorate-heartbeat", context.getClassLoader()).start(follower);
        stopper = () -> {
            follower.stopped = true;
            thread.interrupt();
        };
    }

    @Override
    public void stop() {
        if (stopper != null) {
            stopper.run();
            stopper = null;
        }
    }

    @Override
    public boolean isRunning() {
        return stopper != null;
    }

    private final class Follower implements Runnable {
        /** The interrupt alone would not do, because a listener may swallow it. */
        volatile boolean stopped;

        private Watch<Changes> watch;
        private boolean mayWatch = true;
        private long published;

        @Override
        public void run() {
            for (long round = 0; !stopped; round++) {
                try {
                    if (watch != null) {
                        readWatch();
                    } else if (round % POLL_ROUNDS == 0) {
                        openWatchOrPoll();
                    }
                    Thread.sleep(ROUND_MS);
                    publish();
                } catch (InterruptedException interrupted) {
                    // Only the flag ends the loop.
                }
            }
            if (watch != null) {
                watch.close();
            }
        }

        private void openWatchOrPoll() {
            if (!mayWatch) {
                services.names().join();
                return;
            }
            try {
                watch = client.watch("/services").subtree().open();
                // The watch does not deliver earlier changes.
                services.changed();
            } catch (QuorateException error) {
                LOG.debug("cannot watch /services: " + error.getMessage());
                mayWatch = !error.reason().equals(Optional.of(Reason.PERMISSION_DENIED));
            }
        }

        private void readWatch() {
            try {
                while (watch.poll(Duration.ZERO) != null) {
                    services.changed();
                }
            } catch (QuorateException error) {
                LOG.debug("the watch of /services will be opened again: " + error.getMessage());
                watch.close();
                watch = null;
            }
        }

        private void publish() {
            long version = services.version();
            if (version == published || stopped) {
                return;
            }
            published = version;
            try {
                context.publishEvent(new HeartbeatEvent(Heartbeats.this, version));
            } catch (RuntimeException | Error error) {
                LOG.warn(
                        "a listener of HeartbeatEvent has failed, and will be called again at the next change",
                        SealedText.concealed(error));
            }
        }
    }
}
