package quorate.spring;

import org.springframework.boot.autoconfigure.condition.ConditionalOnBooleanProperty;
import org.springframework.context.ApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.context.annotation.Fallback;
import quorate.Quorate;

/**
 * Defines the beans that register the application. Spring Cloud injects one bean of each of these types. They are fallbacks, so
 * that an application with a second registry, such as Eureka, still starts.
 */
@Configuration(proxyBeanMethods = false)
@ConditionalOnBooleanProperty(
        name = {"quorate.registration.enabled", "spring.cloud.service-registry.enabled"},
        matchIfMissing = true)
final class RegistryConfiguration {
    @Bean
    @Fallback
    OwnRegistration quorateOwnRegistration(ApplicationContext context) {
        return new OwnRegistration(context);
    }

    @Bean
    @Fallback
    QuorateServiceRegistry quorateServiceRegistry(Quorate client, OwnRegistration own) {
        return new QuorateServiceRegistry(client, own.settings.ttl());
    }

    @Bean
    @Fallback
    @ConditionalOnBooleanProperty(
            name = "spring.cloud.service-registry.auto-registration.enabled",
            matchIfMissing = true)
    AutoRegistration quorateRegistration(
            QuorateServiceRegistry registry, OwnRegistration own, ApplicationContext context) {
        return new AutoRegistration(registry, own, context);
    }
}
