package quorate.spring;

import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.io.InterruptedIOException;
import java.io.OutputStream;
import java.net.URI;
import java.time.Duration;
import java.util.List;
import java.util.Objects;
import java.util.Set;
import java.util.function.Function;
import java.util.function.Supplier;
import java.util.stream.Collectors;
import javax.net.ssl.SSLPeerUnverifiedException;
import org.apache.hc.client5.http.ConnectTimeoutException;
import org.apache.hc.client5.http.HttpRoute;
import org.apache.hc.client5.http.config.ConnectionConfig;
import org.apache.hc.client5.http.protocol.HttpClientContext;
import org.apache.hc.core5.http.HttpHost;
import org.apache.hc.core5.http.protocol.HttpContext;
import org.apache.hc.core5.net.URIAuthority;
import org.apache.hc.core5.util.TimeValue;
import org.apache.hc.core5.util.Timeout;
import org.springframework.beans.factory.DisposableBean;
import org.springframework.boot.http.client.ClientHttpRequestFactoryBuilder;
import org.springframework.http.HttpHeaders;
import org.springframework.http.HttpMethod;
import org.springframework.http.client.AbstractClientHttpRequest;
import org.springframework.http.client.ClientHttpRequest;
import org.springframework.http.client.ClientHttpRequestFactory;
import org.springframework.http.client.ClientHttpResponse;
import org.springframework.http.client.HttpComponentsClientHttpRequestFactory;
import org.springframework.util.function.SingletonSupplier;
import quorate.Instance;
import quorate.QuorateException;
import quorate.Service;

/**
 * Sends requests for the declared services to their instances. The library chooses the instance, and decides on retries.
 *
 * <p>Only the route names the instance. The URI stays, so the Host header and the TLS name are those of the service. The JDK's
 * client cannot do that, which is why this needs Apache's.
 */
final class ServiceRequestFactory implements ClientHttpRequestFactory, DisposableBean {
    /** A slower connection counts as refused, so that a dead host delays a request only briefly. */
    private static final Duration CONNECT = Duration.ofSeconds(1);

    /** Unused connections close after this time, also those to instances that are gone. */
    private static final TimeValue IDLE = TimeValue.ofSeconds(30);

    private static final String INSTANCE = Instance.class.getName();

    private final Services services;
    private final Set<String> names;
    private final Supplier<ClientHttpRequestFactory> otherHosts;
    private final HttpComponentsClientHttpRequestFactory instances;

    /** The last two arguments apply the HTTP settings of Spring Boot, whose type depends on its version. */
    ServiceRequestFactory(
            Services services,
            List<String> names,
            Duration readTimeout,
            Supplier<ClientHttpRequestFactory> usual,
            Function<ClientHttpRequestFactoryBuilder<?>, ClientHttpRequestFactory> build)
            throws InterruptedException {
        this.services = services;
        this.names = names.stream().map(Services::normal).collect(Collectors.toSet());
        for (String name : this.names) {
            preload(name);
        }
        otherHosts = SingletonSupplier.of(usual);
        var connections = ConnectionConfig.custom()
                .setConnectTimeout(Timeout.of(CONNECT))
                .setSocketTimeout(readTimeout == null ? null : Timeout.of(readTimeout))
                .build();
        var builder = ClientHttpRequestFactoryBuilder.httpComponents()
                .withHttpClientCustomizer(http -> http.setRoutePlanner(ServiceRequestFactory::route)
                        .disableAutomaticRetries()
                        .disableRedirectHandling()
                        .disableCookieManagement()
                        .evictIdleConnections(IDLE))
                // The callers' threads bound the connections. A wait for the pool would count against the instance.
                .withConnectionManagerCustomizer(pool -> pool.setDefaultConnectionConfig(connections)
                        .setMaxConnPerRoute(Integer.MAX_VALUE)
                        .setMaxConnTotal(Integer.MAX_VALUE));
        instances = (HttpComponentsClientHttpRequestFactory) build.apply(builder);
    }

    /** A service that is loaded at the start still has its instances if the first request comes during an outage. */
    private void preload(String name) throws InterruptedException {
        try {
            services.get(name);
        } catch (QuorateException error) {
            if (!Clients.isOutage(error)) {
                throw error;
            }
        }
    }

    @Override
    public ClientHttpRequest createRequest(URI uri, HttpMethod method) throws IOException {
        // URI has no host for a name with an underscore.
        String host = Services.normal(
                Objects.requireNonNullElse(uri.getAuthority(), "").replaceFirst(":\\d*$", ""));
        return names.contains(host)
                ? new Request(host, uri, method)
                : otherHosts.get().createRequest(uri, method);
    }

    @Override
    public void destroy() throws Exception {
        instances.destroy();
    }

    private static HttpRoute route(HttpHost service, HttpContext context) {
        var instance = (Instance) context.getAttribute(INSTANCE);
        var target = new HttpHost(service.getSchemeName(), instance.address(), instance.port());
        var name = new URIAuthority(service.getHostName(), instance.port());
        return new HttpRoute(target, name, null, service.getSchemeName().equals("https"));
    }

    /** Keeps its body in memory, so that each attempt can send it. */
    private final class Request extends AbstractClientHttpRequest implements Service.Attempt<ClientHttpResponse> {
        private final String service;
        private final URI uri;
        private final HttpMethod method;
        private final ByteArrayOutputStream body = new ByteArrayOutputStream();

        Request(String service, URI uri, HttpMethod method) {
            this.service = service;
            this.uri = uri;
            this.method = method;
        }

        @Override
        public HttpMethod getMethod() {
            return method;
        }

        @Override
        public URI getURI() {
            return uri;
        }

        @Override
        protected OutputStream getBodyInternal(HttpHeaders headers) {
            return body;
        }

        @Override
        protected ClientHttpResponse executeInternal(HttpHeaders headers) throws IOException {
            try {
                return services.get(service).call(Service.isIdempotent(method.name()), this);
            } catch (QuorateException error) {
                throw new IOException(error.getMessage(), error);
            } catch (InterruptedException interrupted) {
                Thread.currentThread().interrupt();
                throw new InterruptedIOException("the request to " + service + " was interrupted");
            }
        }

        @Override
        public ClientHttpResponse send(Instance instance) throws IOException {
            var context = HttpClientContext.create();
            context.setAttribute(INSTANCE, instance);
            var factory = new HttpComponentsClientHttpRequestFactory(instances.getHttpClient());
            factory.setHttpContextFactory((anyMethod, anyUri) -> context);
            ClientHttpRequest attempt = factory.createRequest(uri, method);
            // Spring 6 and 7 share no method that adds all headers at once.
            getHeaders().forEach(attempt.getHeaders()::addAll);
            if (body.size() > 0) {
                attempt.getHeaders().setContentLength(body.size());
                body.writeTo(attempt.getBody());
            }
            return attempt.execute();
        }

        @Override
        public boolean isFailure(ClientHttpResponse answer) {
            try {
                return Service.isUnavailable(answer.getStatusCode().value());
            } catch (IOException broken) {
                return true;
            }
        }

        @Override
        public void discard(ClientHttpResponse answer) {
            answer.close();
        }

        @Override
        public boolean isUnsent(IOException error) {
            return error instanceof ConnectTimeoutException
                    || error instanceof SSLPeerUnverifiedException
                    || Service.Attempt.super.isUnsent(error);
        }
    }
}
