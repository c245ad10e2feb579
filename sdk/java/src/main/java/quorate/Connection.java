package quorate;

import java.io.IOException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.LongSupplier;
import quorate.QuorateException.Happened;
import quorate.internal.google.protobuf.MessageLite;
import quorate.internal.grpc.Attributes;
import quorate.internal.grpc.CallOptions;
import quorate.internal.grpc.ClientCall;
import quorate.internal.grpc.ClientStreamTracer;
import quorate.internal.grpc.Context;
import quorate.internal.grpc.InsecureChannelCredentials;
import quorate.internal.grpc.ManagedChannel;
import quorate.internal.grpc.Metadata;
import quorate.internal.grpc.MethodDescriptor;
import quorate.internal.grpc.Status;
import quorate.internal.grpc.netty.shaded.io.grpc.netty.NettyChannelBuilder;
import quorate.internal.v1.AdminGrpc;
import quorate.internal.v1.StatusRequest;
import quorate.internal.v1.StatusResponse;

/**
 * One gRPC channel to one member. A channel that fails is replaced, so gRPC's long pause before a reconnect never
 * applies. The listeners of its calls run on gRPC's threads, and must not block.
 */
final class Connection {
    private static final int ANSWER_BYTES_MAX = 64 << 20;
    private static final Metadata.Key<String> AUTHORIZATION =
            Metadata.Key.of("authorization", Metadata.ASCII_STRING_MARSHALLER);

    private static final Metadata.Key<String> TIMEOUT =
            Metadata.Key.of("grpc-timeout", Metadata.ASCII_STRING_MARSHALLER);

    private static final Metadata.Key<String> TRACEPARENT =
            Metadata.Key.of("traceparent", Metadata.ASCII_STRING_MARSHALLER);

    /** The header has at most eight digits. */
    private static final long TIMEOUT_MAX_MS = 99_999_999;

    /** A message above this size is a transfer, which delays the other calls on a thin link. */
    private static final long TRANSFER_BYTES = 16 << 10;

    /** When bytes of a transfer last arrived, by the clock of the transport. */
    volatile long transferAtMs = Loop.NEVER_MS;

    /** The ids of the member and of its leader at its last status. */
    volatile long memberId;

    volatile long leaderId;

    /** The endpoint as configured, which may be a name with several addresses. */
    final String address;

    final Dialer dialer;
    final long createdMs = Loop.nowMs();
    private final Core core;

    /** Null if the TLS files were unusable. {@link #broken} says why. */
    private final ManagedChannel channel;

    private final Failure broken;
    private final CallOptions defaults;
    private final Batcher batchedWrites;

    /** Gets have their own stream, because their answers can be large, and would delay those of writes. */
    private final Batcher batchedGets;

    private final AtomicReference<CompletableFuture<Void>> status = new AtomicReference<>();
    private final AtomicReference<CompletableFuture<String>> login = new AtomicReference<>();

    /** The member has answered, and is new enough. */
    private volatile boolean verified;

    private volatile long clusterId;
    private int pins;
    private boolean retired;

    /** Observes one call below gRPC's API. */
    final class Traffic extends ClientStreamTracer.Factory {
        /** The call has reached an open connection, so the member may have received it. */
        volatile boolean sent;

        /** When bytes last arrived. A large message counts before it is whole. */
        volatile long heardAtMs = Loop.NEVER_MS;

        @Override
        public ClientStreamTracer newClientStreamTracer(ClientStreamTracer.StreamInfo info, Metadata headers) {
            return new ClientStreamTracer() {
                private long messageBytes;

                @Override
                public void inboundMessage(int number) {
                    messageBytes = 0;
                }

                @Override
                public void streamCreated(Attributes attributes, Metadata sentHeaders) {
                    sent = true;
                }

                @Override
                public void inboundWireSize(long bytes) {
                    heardAtMs = core.transport.nowMs();
                    messageBytes += bytes;
                    if (messageBytes > TRANSFER_BYTES) {
                        transferAtMs = heardAtMs;
                    }
                }
            };
        }
    }

    Connection(Core core, Addresses addresses) {
        this.core = core;
        address = addresses.endpoint;
        dialer = new Dialer(core, addresses);
        defaults = CallOptions.DEFAULT.withCallCredentials(dialer.firstTransport);
        batchedWrites = new Batcher(core.transport, this, false);
        batchedGets = new Batcher(core.transport, this, true);
        Tls tls = core.settings.tls();
        ManagedChannel built = null;
        Failure failure = null;
        try {
            String target = dialer.target();
            built = dialer.attach(
                            tls == null
                                    ? NettyChannelBuilder.forTarget(target, InsecureChannelCredentials.create())
                                    : tls.channel(target))
                    .directExecutor()
                    .disableRetry()
                    .disableServiceConfigLookUp()
                    .maxInboundMessageSize(ANSWER_BYTES_MAX)
                    .userAgent("quorate-java/0.7.0")
                    .build();
        } catch (IOException | RuntimeException wrong) {
            String what = "cannot connect to " + address + (tls == null ? "" : " with " + tls);
            failure = Failure.unusable(null, Failure.withCauses(what, wrong), wrong);
        }
        channel = built;
        broken = failure;
    }

    long clusterId() {
        return clusterId;
    }

    /**
     * Completes with the token for a request once the member is verified and the user has logged in. Concurrent callers
     * share these steps. A failure here leaves no write in doubt.
     */
    CompletableFuture<String> prepare(boolean needsStatus) {
        if (!verified || needsStatus) {
            return check().thenCompose(answered -> token());
        }
        return token();
    }

    /** Reads the member's status. Concurrent callers share the request. */
    CompletableFuture<Void> check() {
        return Core.shared(status, this::askStatus);
    }

    private CompletableFuture<String> token() {
        Login credentials = core.settings.login();
        String token = credentials.token();
        if (token != null) {
            return CompletableFuture.completedFuture(token);
        }
        return Core.shared(login, () -> credentials.logIn(this, core.preparationMs()));
    }

    private CompletableFuture<Void> askStatus() {
        if (broken != null) {
            return CompletableFuture.failedFuture(broken.thrown());
        }
        return read(AdminGrpc.getStatusMethod(), StatusRequest.getDefaultInstance(), headers(""), core.preparationMs())
                .handle((answer, error) -> {
                    if (error != null) {
                        throw diagnose(Failure.of(error).with(Happened.NO)).thrown();
                    }
                    verify(answer);
                    return null;
                });
    }

    private void verify(StatusResponse answer) {
        if (answer.getApiLevel() < 1) {
            String text = "the member at %s has version %s, which would ignore fences; upgrade it to 0.3.0 or later";
            throw Failure.unusable(Reason.UNIMPLEMENTED, text.formatted(address, answer.getVersion()), null)
                    .thrown();
        }
        memberId = answer.getHeader().getMemberId();
        leaderId = answer.getLeaderId();
        clusterId = answer.getHeader().getClusterId();
        if (clusterId != 0) {
            core.clusterId = clusterId;
        }
        core.writeIds.sawStatus(clusterId, answer.getAppliedIndex());
        verified = true;
    }

    /** Only a new channel has the present TLS files, so only its failure shows a wrong setting. */
    private Failure diagnose(Failure failure) {
        if (failure.reason() == Reason.UNIMPLEMENTED) {
            String text = failure.message() + "; this is not the client address of a Quorate member";
            return Failure.unusable(Reason.UNIMPLEMENTED, text, null);
        }
        if (verified || failure.reason() != null) {
            return failure;
        }
        boolean secure = core.settings.tls() != null;
        String advice = secure ? Tls.advice(failure) : null;
        if (advice != null) {
            return Failure.unusable(null, advice + " (" + failure.message() + ")", failure.cause());
        }
        // A member that stops also drops its connections, so this failure stays temporary.
        if (failure.message().matches("(?s).*([cC]losed|SETTINGS|reset|http2|pipe).*")) {
            String hint = secure
                    ? "if the member does not use TLS, remove https:// and the TLS settings"
                    : "if the member requires TLS, set QUORATE_CA";
            return failure.saying(failure.message() + "; " + hint);
        }
        return failure;
    }

    /** Sends one request. A timeout of 0 means none. */
    <Q, A> Exchange<A> unary(MethodDescriptor<Q, A> method, Q request, Metadata headers, long timeoutMs) {
        return timed(method, request, headers, new Traffic(), timeoutMs, () -> Loop.NEVER_MS);
    }

    /** Like {@link #unary}, but the timeout starts again whenever bytes of the answer arrive. */
    private <Q, A> Exchange<A> read(MethodDescriptor<Q, A> method, Q request, Metadata headers, long timeoutMs) {
        var traffic = new Traffic();
        return timed(method, request, headers, traffic, timeoutMs, () -> traffic.heardAtMs);
    }

    /** Like {@link #unary} or {@link #read}, but a small request travels in a batch. An item cannot carry a trace. */
    <Q, A> Exchange<A> send(
            MethodDescriptor<Q, A> method, Q request, boolean writes, String token, Trace trace, long timeoutMs) {
        Batcher.Form<Q, A> form = Batcher.formOf(method);
        if (form != null
                && trace.traceparent() == null
                && ((MessageLite) request).getSerializedSize() <= Batcher.ITEM_BYTES_MAX) {
            return (writes ? batchedWrites : batchedGets).send(form, request, token, timeoutMs);
        }
        Metadata headers = headers(token, trace);
        return writes ? unary(method, request, headers, timeoutMs) : read(method, request, headers, timeoutMs);
    }

    private <Q, A> Exchange<A> timed(
            MethodDescriptor<Q, A> method,
            Q request,
            Metadata headers,
            Traffic traffic,
            long timeoutMs,
            LongSupplier restartedAtMs) {
        if (timeoutMs == 0) {
            return exchange(method, request, headers, traffic);
        }
        headers.put(TIMEOUT, Math.min(timeoutMs, TIMEOUT_MAX_MS) + "m");
        return exchange(method, request, headers, traffic).within(core.transport, timeoutMs, restartedAtMs);
    }

    private <Q, A> Exchange<A> exchange(MethodDescriptor<Q, A> method, Q request, Metadata headers, Traffic traffic) {
        ClientCall<Q, A> call = newCall(method, traffic);
        var exchange = new Exchange<A>() {
            @Override
            void giveUp(String why) {
                call.cancel(why, null);
            }
        };
        call.start(
                new ClientCall.Listener<>() {
                    private A answer;

                    @Override
                    public void onMessage(A message) {
                        answer = message;
                    }

                    @Override
                    public void onClose(Status status, Metadata trailers) {
                        if (answer != null && status.isOk()) {
                            exchange.complete(answer);
                        } else {
                            exchange.completeExceptionally(Failure.of(status, trailers, address, traffic.sent)
                                    .thrown());
                        }
                    }
                },
                headers);
        call.sendMessage(request);
        call.halfClose();
        // This wakes the transport's thread too. Any earlier, that thread would find nothing to send, and sleep again.
        call.request(1);
        return exchange;
    }

    <Q, A> ClientCall<Q, A> newCall(MethodDescriptor<Q, A> method, Traffic traffic) {
        CallOptions options = defaults.withStreamTracerFactory(traffic);
        // The caller may be serving a gRPC request. Its end must not cancel a login that other callers share.
        Context callers = Context.ROOT.attach();
        try {
            return channel.newCall(method, options);
        } finally {
            Context.ROOT.detach(callers);
        }
    }

    static Metadata headers(String token) {
        var headers = new Metadata();
        if (!token.isEmpty()) {
            headers.put(AUTHORIZATION, "Bearer " + token);
        }
        return headers;
    }

    static Metadata headers(String token, Trace trace) {
        Metadata headers = headers(token);
        String parent = trace.traceparent();
        if (parent != null) {
            headers.put(TRACEPARENT, parent);
        }
        return headers;
    }

    /** Lets a retired channel accept new calls until {@link #unpin}. */
    synchronized void pin() {
        pins++;
    }

    void unpin() {
        synchronized (this) {
            pins--;
        }
        shutDownIfUnused();
    }

    /** The running calls go on, and the channel closes after the last one. */
    void retire() {
        synchronized (this) {
            retired = true;
        }
        batchedWrites.retire();
        batchedGets.retire();
        shutDownIfUnused();
    }

    private void shutDownIfUnused() {
        synchronized (this) {
            if (!retired || pins > 0 || channel == null) {
                return;
            }
        }
        channel.shutdown();
    }

    synchronized boolean isRetired() {
        return retired;
    }

    boolean isTerminated() {
        return channel == null || channel.isTerminated();
    }

    void close() {
        if (channel != null) {
            channel.shutdownNow();
        }
    }
}
