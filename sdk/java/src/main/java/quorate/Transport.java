package quorate;

import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import quorate.internal.grpc.ManagedChannel;
import quorate.internal.grpc.StatusRuntimeException;
import quorate.internal.grpc.internal.SharedResourceHolder;
import quorate.internal.grpc.netty.shaded.io.grpc.netty.NettyChannelBuilder;
import quorate.internal.grpc.netty.shaded.io.netty.channel.ChannelOption;
import quorate.internal.grpc.netty.shaded.io.netty.channel.EventLoopGroup;
import quorate.internal.grpc.netty.shaded.io.netty.channel.local.LocalAddress;
import quorate.internal.grpc.netty.shaded.io.netty.channel.local.LocalChannel;
import quorate.internal.grpc.netty.shaded.io.netty.channel.nio.NioEventLoopGroup;
import quorate.internal.grpc.netty.shaded.io.netty.util.concurrent.DefaultThreadFactory;
import quorate.internal.v1.AdminGrpc;
import quorate.internal.v1.StatusRequest;

/**
 * The thread of the connections, and the clock by which the client waits for members.
 *
 * <p>That clock stands still while this thread or the loop is stalled, because the client cannot hear a member then. With
 * little CPU, a cold JVM needs many seconds for its first TLS handshake. Leases never use this clock.
 */
final class Transport {
    /** A beat passes both threads this often. */
    private static final long BEAT_MS = 200;

    /** A late beat advances the clock by at most this time. */
    private static final long BEAT_MAX_MS = 300;

    /** All clients share the thread. It ends a second after the last one. */
    private static final SharedResourceHolder.Resource<EventLoopGroup> SHARED = new SharedResourceHolder.Resource<>() {
        @Override
        public EventLoopGroup create() {
            return new NioEventLoopGroup(1, new DefaultThreadFactory("grpc-quorate", true));
        }

        @Override
        public void close(EventLoopGroup group) {
            var unused = group.shutdownGracefully(0, 0, TimeUnit.SECONDS);
        }
    };

    private static final AtomicBoolean WARM = new AtomicBoolean();

    /** Nearly every call cancels a timer. The usual cancel of a future would fill a stack trace each time. */
    private static final class Timer extends CompletableFuture<Void> {
        @Override
        public boolean cancel(boolean mayInterrupt) {
            return complete(null);
        }
    }

    final EventLoopGroup thread = SharedResourceHolder.get(SHARED);
    private final Loop loop;
    private long beatAtMs = Loop.nowMs();
    private long countedMs;

    Transport(Loop loop) {
        this.loop = loop;
        if (!WARM.get()) {
            warmUp();
            WARM.set(true);
        }
        beat();
    }

    synchronized long nowMs() {
        return countedMs + Math.min(Loop.nowMs() - beatAtMs, BEAT_MAX_MS);
    }

    /** Like {@link Loop#after}, by this clock. */
    Future<?> after(long delayMs, Runnable task) {
        var timer = new Timer();
        schedule(delayMs, nowMs() + delayMs, task, timer);
        return timer;
    }

    void close() {
        SharedResourceHolder.release(SHARED, thread);
    }

    private void schedule(long delayMs, long atMs, Runnable task, CompletableFuture<Void> timer) {
        Future<?> step = loop.after(delayMs, () -> {
            long leftMs = atMs - nowMs();
            if (leftMs > 0) {
                schedule(Math.max(leftMs, BEAT_MS / 10), atMs, task, timer);
            } else if (timer.complete(null)) {
                task.run();
            }
        });
        Core.when(timer, (done, error) -> step.cancel(false));
    }

    private synchronized void beat() {
        long realMs = Loop.nowMs();
        countedMs += Math.min(realMs - beatAtMs, BEAT_MAX_MS);
        beatAtMs = realMs;
        var unused = loop.after(BEAT_MS, () -> thread.execute(this::beat));
    }

    /** gRPC also loads many classes on other threads. A call that fails inside this process loads them before any deadline. */
    private void warmUp() {
        ManagedChannel channel = NettyChannelBuilder.forAddress(new LocalAddress("unbound"))
                .overrideAuthority("unbound")
                .channelType(LocalChannel.class, LocalAddress.class)
                .withOption(ChannelOption.SO_KEEPALIVE, null)
                .eventLoopGroup(thread)
                .usePlaintext()
                .disableRetry()
                .build();
        try {
            var unused = AdminGrpc.newBlockingStub(channel).status(StatusRequest.getDefaultInstance());
        } catch (StatusRuntimeException expected) {
            // The address has no server.
        } finally {
            channel.shutdownNow();
        }
    }
}
