package quorate.spring;

import java.util.List;
import java.util.Optional;
import net.javacrumbs.shedlock.core.LockProvider;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.beans.factory.annotation.Qualifier;
import org.springframework.beans.factory.config.BeanDefinition;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.boot.actuate.autoconfigure.health.ConditionalOnEnabledHealthIndicator;
import org.springframework.boot.actuate.health.HealthIndicator;
import org.springframework.boot.autoconfigure.AutoConfiguration;
import org.springframework.boot.autoconfigure.condition.ConditionalOnBooleanProperty;
import org.springframework.boot.autoconfigure.condition.ConditionalOnClass;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingBean;
import org.springframework.boot.context.properties.bind.Bindable;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.boot.http.client.ClientHttpRequestFactoryBuilder;
import org.springframework.boot.http.client.ClientHttpRequestFactorySettings;
import org.springframework.boot.web.client.RestClientCustomizer;
import org.springframework.cloud.client.CommonsClientAutoConfiguration;
import org.springframework.cloud.client.discovery.DiscoveryClient;
import org.springframework.cloud.client.discovery.simple.SimpleDiscoveryClientAutoConfiguration;
import org.springframework.context.ApplicationContext;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Condition;
import org.springframework.context.annotation.ConditionContext;
import org.springframework.context.annotation.Conditional;
import org.springframework.context.annotation.Configuration;
import org.springframework.context.annotation.Import;
import org.springframework.context.annotation.Role;
import org.springframework.core.Ordered;
import org.springframework.core.annotation.Order;
import org.springframework.core.env.Environment;
import org.springframework.core.type.AnnotatedTypeMetadata;
import org.springframework.util.ClassUtils;
import quorate.Quorate;

/** Defines the client and the integrations whose libraries are present. {@code quorate.enabled=false} turns all of them off. */
@AutoConfiguration(before = {CommonsClientAutoConfiguration.class, SimpleDiscoveryClientAutoConfiguration.class})
@ConditionalOnBooleanProperty(name = "quorate.enabled", matchIfMissing = true)
@Import(ClientRegistrar.class)
public final class QuorateAutoConfiguration {
    QuorateAutoConfiguration() {}

    @Bean
    @Role(BeanDefinition.ROLE_INFRASTRUCTURE)
    static LiveProperties quorateLiveProperties(Quorate client, ConfigurableApplicationContext context) {
        return new LiveProperties(client, context);
    }

    @Bean
    static BeforeBeans quorateImportCheck(LiveProperties properties) {
        properties.load();
        return new BeforeBeans();
    }

    @Bean
    Services quorateServices(Quorate client, Environment environment) {
        return new Services(client, environment.getProperty("quorate.zone", ""));
    }

    @Bean
    @ConditionalOnBooleanProperty(name = "spring.cloud.discovery.enabled", matchIfMissing = true)
    DiscoveryClient quorateDiscoveryClient(Quorate client, Services services) {
        return new QuorateDiscoveryClient(client, services);
    }

    @Bean
    @ConditionalOnBooleanProperty(
            name = {"quorate.registration.enabled", "spring.cloud.service-registry.auto-registration.enabled"},
            matchIfMissing = true)
    AutoRegistration quorateRegistration(Quorate client, ApplicationContext context) {
        return new AutoRegistration(client, context);
    }

    /** Marks a moment: Spring creates ordered post-processors once injection works, and before the application's beans. */
    static final class BeforeBeans implements BeanPostProcessor, Ordered {
        @Override
        public int getOrder() {
            return LOWEST_PRECEDENCE;
        }
    }

    static final class OnDeclaredServices implements Condition {
        static List<String> names(Environment environment) {
            return Binder.get(environment)
                    .bind("quorate.http.services", Bindable.listOf(String.class))
                    .orElse(List.of());
        }

        @Override
        public boolean matches(ConditionContext context, AnnotatedTypeMetadata metadata) {
            boolean declared = !names(context.getEnvironment()).isEmpty();
            if (declared && !ClassUtils.isPresent("org.apache.hc.client5.http.HttpRoute", context.getClassLoader())) {
                throw new IllegalStateException(
                        "quorate.http.services needs the dependency org.apache.httpcomponents.client5:httpclient5");
            }
            return declared;
        }
    }

    @Configuration(proxyBeanMethods = false)
    @Conditional(OnDeclaredServices.class)
    static class Http {
        @Bean(defaultCandidate = false)
        ServiceRequestFactory quorateRequestFactory(
                Services services,
                Environment environment,
                ObjectProvider<ClientHttpRequestFactoryBuilder<?>> usual,
                ObjectProvider<ClientHttpRequestFactorySettings> settings) {
            return new ServiceRequestFactory(
                    services,
                    OnDeclaredServices.names(environment),
                    usual.getIfAvailable(ClientHttpRequestFactoryBuilder::detect),
                    settings.getIfAvailable(ClientHttpRequestFactorySettings::defaults));
        }

        /** Runs first, so that a customizer of the application can wrap or replace the factory. */
        @Bean
        @Order(Ordered.HIGHEST_PRECEDENCE)
        RestClientCustomizer quorateRestClientCustomizer(
                @Qualifier("quorateRequestFactory") ServiceRequestFactory factory) {
            return builder -> builder.requestFactory(factory);
        }
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(ConditionalOnEnabledHealthIndicator.class)
    static class Actuator {
        @Bean
        @ConditionalOnEnabledHealthIndicator("quorate")
        @ConditionalOnMissingBean(name = "quorateHealthIndicator")
        HealthIndicator quorateHealthIndicator(
                Quorate client, LiveProperties properties, Optional<AutoRegistration> registration) {
            return new QuorateHealthIndicator(client, properties, registration);
        }
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(LockProvider.class)
    static class ShedLock {
        @Bean
        @ConditionalOnMissingBean(LockProvider.class)
        QuorateLockProvider quorateLockProvider(Quorate client, Environment environment) {
            return new QuorateLockProvider(client, environment.getProperty("quorate.shedlock.directory", "/shedlock"));
        }
    }
}
