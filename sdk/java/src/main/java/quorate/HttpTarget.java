package quorate;

import java.io.IOException;
import java.net.InetAddress;
import java.net.URI;
import java.net.UnknownHostException;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.time.Duration;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.WeakHashMap;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicBoolean;
import javax.net.ssl.SNIHostName;
import javax.net.ssl.SSLParameters;

/** Sends the requests of {@link ServiceHttp} to the instances of one service. */
final class HttpTarget {
    private static final Duration CONNECT_TIMEOUT = Duration.ofSeconds(1);
    private static final boolean MAY_SET_HOST = maySetHost();

    /** The plain client for each base. A client has threads and sockets, which only the garbage collector ends. */
    private static final Map<HttpClient, HttpClient> PLAIN = Collections.synchronizedMap(new WeakHashMap<>());

    private final Service service;
    private final HttpClient base;
    private final SSLParameters tls;

    /** TLS needs a client with the name of this service. Null before the first such request. */
    private HttpClient secure;

    HttpTarget(HttpClient base, Service service) {
        this.service = service;
        this.base = base;
        tls = base.sslParameters();
        try {
            tls.setServerNames(List.of(new SNIHostName(service.name())));
        } catch (IllegalArgumentException malformed) {
            throw Failure.invalid(
                    "the service " + service.name() + " is no host name for java.net.http; use Service.call");
        }
    }

    private synchronized HttpClient clientFor(URI uri) {
        if (!uri.getScheme().equalsIgnoreCase("https")) {
            return PLAIN.computeIfAbsent(base, absent -> builder().build());
        }
        if (secure == null) {
            secure = builder().sslParameters(tls).build();
        }
        return secure;
    }

    private HttpClient.Builder builder() {
        // With HTTP/2, the JDK would name the address as the authority, and ask plain servers for an upgrade.
        var builder = HttpClient.newBuilder()
                .version(HttpClient.Version.HTTP_1_1)
                .proxy(HttpClient.Builder.NO_PROXY)
                .connectTimeout(base.connectTimeout().orElse(CONNECT_TIMEOUT))
                .sslContext(base.sslContext());
        base.executor().ifPresent(builder::executor);
        base.authenticator().ifPresent(builder::authenticator);
        return builder;
    }

    private static boolean maySetHost() {
        try {
            HttpRequest.newBuilder().header("Host", "service");
            return true;
        } catch (IllegalArgumentException restricted) {
            return false;
        }
    }

    <T> CompletableFuture<HttpResponse<T>> send(
            HttpRequest request, HttpResponse.BodyHandler<T> handler, HttpResponse.PushPromiseHandler<T> pushes) {
        boolean replayable =
                request.bodyPublisher().map(body -> body.contentLength() >= 0).orElse(true);
        HttpClient client = clientFor(request.uri());
        Balancer.Route route;
        try {
            route = service.balancer.route(replayable && Service.isIdempotent(request.method()));
        } catch (QuorateException noInstance) {
            return CompletableFuture.failedFuture(new IOException(noInstance.getMessage(), noInstance));
        }
        var exchange = new Exchange<>(client, route, request, handler, pushes, new CompletableFuture<>());
        exchange.attempt();
        return exchange.result();
    }

    private record Exchange<T>(
            HttpClient client,
            Balancer.Route route,
            HttpRequest request,
            HttpResponse.BodyHandler<T> handler,
            HttpResponse.PushPromiseHandler<T> pushes,
            CompletableFuture<HttpResponse<T>> result) {

        void attempt() {
            var superseded = new AtomicBoolean();
            // The decision precedes the body, so the caller's handler sees only the last answer.
            CompletableFuture<HttpResponse<T>> sent = transmit(head -> {
                if (!route.answered(Service.isUnavailable(head.statusCode()))) {
                    return handler.apply(head);
                }
                superseded.set(true);
                attempt();
                return HttpResponse.BodySubscribers.replacing(null);
            });
            Core.when(result, (answer, error) -> {
                route.close();
                if (!sent.isDone()) {
                    sent.cancel(true);
                }
            });
            Core.when(sent, (answer, error) -> {
                if (superseded.get() || result.isDone()) {
                    return;
                }
                if (Failure.unwrap(error) instanceof IOException cause
                        && route.failed(Balancer.isUnsent(cause), cause)) {
                    attempt();
                } else {
                    Core.settle(result, answer, error);
                }
            });
        }

        private CompletableFuture<HttpResponse<T>> transmit(HttpResponse.BodyHandler<T> decide) {
            try {
                return client.sendAsync(addressed(route.instance()), decide, pushes);
            } catch (UnknownHostException | RuntimeException error) {
                return CompletableFuture.failedFuture(error);
            }
        }

        private HttpRequest addressed(Instance instance) throws UnknownHostException {
            URI uri = request.uri();
            // A host name in the URI would replace the name of the service in TLS.
            String address = InetAddress.getByName(instance.address()).getHostAddress();
            String host = address.contains(":") ? "[" + address + "]" : address;
            String query = uri.getRawQuery() == null ? "" : "?" + uri.getRawQuery();
            var builder = HttpRequest.newBuilder(request, (name, value) -> true)
                    .uri(URI.create(uri.getScheme() + "://" + host + ":" + instance.port() + uri.getRawPath() + query));
            if (MAY_SET_HOST && request.headers().firstValue("Host").isEmpty()) {
                builder.header("Host", uri.getHost());
            }
            return builder.build();
        }
    }
}
