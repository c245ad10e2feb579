package quorate;

import java.io.IOException;
import java.net.Authenticator;
import java.net.CookieHandler;
import java.net.ProxySelector;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.net.http.WebSocket;
import java.time.Duration;
import java.util.Arrays;
import java.util.Locale;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Executor;
import java.util.stream.Collectors;
import javax.net.ssl.SSLContext;
import javax.net.ssl.SSLParameters;

/**
 * An HTTP client that sends {@code http://orders/path} to an instance of the service "orders", by the rules of {@link
 * Service#call}. It repeats only bodies of a known length, and nothing once the caller's handler has seen an answer.
 *
 * <p>TLS uses the name of the service. The header {@code Host} has that name only if the JVM runs with {@code
 * -Djdk.httpclient.allowRestrictedHeaders=host}. Requests to instances use no proxy, and follow no redirects.
 */
public final class ServiceHttp extends HttpClient {
    private final HttpClient base;
    private final Map<String, HttpTarget> targets;

    private ServiceHttp(HttpClient base, Service... services) {
        this.base = base;
        targets = Arrays.stream(services)
                .collect(Collectors.toMap(Service::name, service -> new HttpTarget(base, service)));
    }

    /**
     * Returns a client for these services, which the caller keeps open.
     *
     * @param base gives the TLS settings and the executor, and sends the requests to all other hosts
     */
    public static HttpClient client(HttpClient base, Service... services) {
        return new ServiceHttp(base, services);
    }

    @Override
    public <T> HttpResponse<T> send(HttpRequest request, HttpResponse.BodyHandler<T> handler)
            throws IOException, InterruptedException {
        if (targetOf(request) == null) {
            return base.send(request, handler);
        }
        CompletableFuture<HttpResponse<T>> answer = sendAsync(request, handler);
        try {
            return answer.get();
        } catch (ExecutionException failed) {
            if (failed.getCause() instanceof RuntimeException error) {
                throw error;
            }
            throw failed.getCause() instanceof IOException error ? error : new IOException(failed.getCause());
        } finally {
            answer.cancel(true);
        }
    }

    @Override
    public <T> CompletableFuture<HttpResponse<T>> sendAsync(HttpRequest request, HttpResponse.BodyHandler<T> handler) {
        return sendAsync(request, handler, null);
    }

    @Override
    public <T> CompletableFuture<HttpResponse<T>> sendAsync(
            HttpRequest request, HttpResponse.BodyHandler<T> handler, HttpResponse.PushPromiseHandler<T> pushes) {
        HttpTarget target = targetOf(request);
        return target == null ? base.sendAsync(request, handler, pushes) : target.send(request, handler, pushes);
    }

    private HttpTarget targetOf(HttpRequest request) {
        return targets.get(request.uri().getHost().toLowerCase(Locale.ROOT));
    }

    @Override
    public Optional<CookieHandler> cookieHandler() {
        return base.cookieHandler();
    }

    @Override
    public Optional<Duration> connectTimeout() {
        return base.connectTimeout();
    }

    @Override
    public Redirect followRedirects() {
        return base.followRedirects();
    }

    @Override
    public Optional<ProxySelector> proxy() {
        return base.proxy();
    }

    @Override
    public SSLContext sslContext() {
        return base.sslContext();
    }

    @Override
    public SSLParameters sslParameters() {
        return base.sslParameters();
    }

    @Override
    public Optional<Authenticator> authenticator() {
        return base.authenticator();
    }

    @Override
    public Version version() {
        return base.version();
    }

    @Override
    public Optional<Executor> executor() {
        return base.executor();
    }

    @Override
    public WebSocket.Builder newWebSocketBuilder() {
        return base.newWebSocketBuilder();
    }
}
