package quorate.spring;

import java.util.Optional;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.beans.factory.annotation.Qualifier;
import org.springframework.boot.actuate.autoconfigure.health.ConditionalOnEnabledHealthIndicator;
import org.springframework.boot.actuate.health.Health;
import org.springframework.boot.actuate.health.HealthEndpoint;
import org.springframework.boot.actuate.health.HealthIndicator;
import org.springframework.boot.autoconfigure.condition.ConditionalOnClass;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingBean;
import org.springframework.boot.http.client.ClientHttpRequestFactoryBuilder;
import org.springframework.boot.http.client.ClientHttpRequestFactorySettings;
import org.springframework.boot.web.client.RestClientCustomizer;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Conditional;
import org.springframework.context.annotation.Configuration;
import org.springframework.context.annotation.Lazy;
import org.springframework.core.Ordered;
import org.springframework.core.annotation.Order;
import org.springframework.core.env.Environment;
import quorate.Quorate;

/** Defines the beans whose types exist only in Spring Boot 3. {@link Boot4} has their twins. */
@Configuration(proxyBeanMethods = false)
final class Boot3 {
    static final String HEALTH =
            "org.springframework.boot.actuate.autoconfigure.health.ConditionalOnEnabledHealthIndicator";
    static final String REST_CLIENT = "org.springframework.boot.web.client.RestClientCustomizer";

    private Boot3() {}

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
                ObjectProvider<ClientHttpRequestFactorySettings> configured)
                throws InterruptedException {
            ClientHttpRequestFactorySettings settings =
                    configured.getIfAvailable(ClientHttpRequestFactorySettings::defaults);
            ClientHttpRequestFactoryBuilder<?> others = usual.getIfAvailable(ClientHttpRequestFactoryBuilder::detect);
            return new ServiceRequestFactory(
                    services,
                    DeclaredServices.names(environment),
                    settings.readTimeout(),
                    () -> others.build(settings),
                    builder -> builder.build(settings.withConnectTimeout(null)));
        }

        /** Runs first, so that a customizer of the application can wrap or replace the factory. */
        @Bean
        @Order(Ordered.HIGHEST_PRECEDENCE)
        RestClientCustomizer quorateRestClientCustomizer(
                @Qualifier("quorateRequestFactory") ServiceRequestFactory factory) {
            return builder -> builder.requestFactory(factory);
        }
    }
}
