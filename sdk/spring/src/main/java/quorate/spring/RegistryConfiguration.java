package quorate.spring;

import java.util.Optional;
import org.springframework.boot.autoconfigure.condition.ConditionalOnBooleanProperty;
import org.springframework.boot.availability.ApplicationAvailability;
import org.springframework.context.ApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.context.annotation.Fallback;
import org.springframework.context.annotation.Lazy;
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
    QuorateServiceRegistry quorateServiceRegistry(
            Quorate client, OwnRegistration own, Optional<Readiness> readiness, ApplicationContext context) {
        return new QuorateServiceRegistry(
                client,
                own.settings.ttl(),
                readiness.filter(group -> own.settings.readiness()),
                new Threads("quorate-address", context.getClassLoader()));
    }

    @Bean
    @Fallback
    @ConditionalOnBooleanProperty(
            name = "spring.cloud.service-registry.auto-registration.enabled",
            matchIfMissing = true)
    @Lazy(false)
    AutoRegistration quorateRegistration(
            QuorateServiceRegistry registry, OwnRegistration own, ApplicationContext context) {
        // Once this listener exists, it gets the readiness event first. Otherwise the first health could be the old
        // state.
        context.getBeanProvider(ApplicationAvailability.class).getIfUnique();
        return new AutoRegistration(registry, own, context);
    }
}
