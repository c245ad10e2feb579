package quorate.spring;

import java.lang.reflect.Method;
import java.util.Optional;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.beans.factory.annotation.Qualifier;
import org.springframework.boot.autoconfigure.condition.ConditionalOnClass;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingBean;
import org.springframework.boot.health.actuate.endpoint.HealthEndpoint;
import org.springframework.boot.health.autoconfigure.contributor.ConditionalOnEnabledHealthIndicator;
import org.springframework.boot.health.contributor.Health;
import org.springframework.boot.health.contributor.HealthIndicator;
import org.springframework.boot.http.client.ClientHttpRequestFactoryBuilder;
import org.springframework.boot.http.client.HttpClientSettings;
import org.springframework.boot.restclient.RestClientCustomizer;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Conditional;
import org.springframework.context.annotation.Configuration;
import org.springframework.context.annotation.Lazy;
import org.springframework.core.Ordered;
import org.springframework.core.annotation.Order;
import org.springframework.core.env.Environment;
import org.springframework.http.client.ClientHttpRequestFactory;
import org.springframework.util.ClassUtils;
import org.springframework.util.ReflectionUtils;
import quorate.Quorate;

/** Defines the beans of {@link Boot3} with the types of Spring Boot 4. */
@Configuration(proxyBeanMethods = false)
final class Boot4 {
    static final String HEALTH =
            "org.springframework.boot.health.autoconfigure.contributor.ConditionalOnEnabledHealthIndicator";
    static final String REST_CLIENT = "org.springframework.boot.restclient.RestClientCustomizer";

    private Boot4() {}

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(name = HEALTH)
    static class Actuator {
        @Bean
        Readiness quorateReadiness(ObjectProvider<HealthEndpoint> endpoint) {
            return new Readiness(() -> Optional.ofNullable(endpoint.getIfAvailable())
                    .map(health -> health.healthForPath(Readiness.GROUP))
                    .map(group -> group.getStatus().getCode())
                    .orElse(null));
        }

        @Bean
        @ConditionalOnEnabledHealthIndicator("quorate")
        @ConditionalOnMissingBean(name = "quorateHealthIndicator")
        HealthIndicator quorateHealthIndicator(
                Quorate client, LiveProperties properties, Optional<AutoRegistration> registration) {
            return () -> {
                HealthReport report = HealthReport.of(client, properties, registration);
                return Health.status(report.status())
                        .withDetails(report.details())
                        .build();
            };
        }
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(name = REST_CLIENT)
    @Conditional(DeclaredServices.class)
    static class Http {
        @Bean(defaultCandidate = false)
        @Lazy(false) // It loads the declared services at the start.
        ServiceRequestFactory quorateRequestFactory(
                Services services,
                Environment environment,
                ObjectProvider<ClientHttpRequestFactoryBuilder<?>> usual,
                ObjectProvider<HttpClientSettings> configured)
                throws InterruptedException {
            // A builder takes null for the default settings.
            HttpClientSettings settings = configured.getIfAvailable();
            ClientHttpRequestFactoryBuilder<?> others = usual.getIfAvailable(ClientHttpRequestFactoryBuilder::detect);
            return new ServiceRequestFactory(
                    services,
                    DeclaredServices.names(environment),
                    settings == null ? null : settings.readTimeout(),
                    () -> build(others, settings),
                    builder -> build(builder, settings));
        }

        /** Runs first, so that a customizer of the application can wrap or replace the factory. */
        @Bean
        @Order(Ordered.HIGHEST_PRECEDENCE)
        RestClientCustomizer quorateRestClientCustomizer(
                @Qualifier("quorateRequestFactory") ServiceRequestFactory factory) {
            return builder -> builder.requestFactory(factory);
        }

        /** The starter is compiled with the builder of Boot 3, whose method takes another type. */
        private static ClientHttpRequestFactory build(
                ClientHttpRequestFactoryBuilder<?> builder, HttpClientSettings settings) {
            Method build =
                    ClassUtils.getMethod(ClientHttpRequestFactoryBuilder.class, "build", HttpClientSettings.class);
            return (ClientHttpRequestFactory) ReflectionUtils.invokeMethod(build, builder, settings);
        }
    }
}
