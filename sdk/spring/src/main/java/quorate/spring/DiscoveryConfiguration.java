package quorate.spring;

import org.springframework.beans.factory.annotation.Qualifier;
import org.springframework.boot.autoconfigure.condition.ConditionalOnBooleanProperty;
import org.springframework.boot.autoconfigure.condition.ConditionalOnClass;
import org.springframework.boot.context.properties.EnableConfigurationProperties;
import org.springframework.cloud.client.ConditionalOnDiscoveryEnabled;
import org.springframework.cloud.client.ConditionalOnDiscoveryHealthIndicatorEnabled;
import org.springframework.cloud.client.ConditionalOnReactiveDiscoveryEnabled;
import org.springframework.cloud.client.actuator.HasFeatures;
import org.springframework.cloud.client.discovery.DiscoveryClient;
import org.springframework.cloud.client.discovery.ReactiveDiscoveryClient;
import org.springframework.cloud.client.discovery.health.DiscoveryClientHealthIndicatorProperties;
import org.springframework.cloud.client.discovery.health.reactive.ReactiveDiscoveryClientHealthIndicator;
import org.springframework.cloud.loadbalancer.cache.LoadBalancerCacheManager;
import org.springframework.context.ApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Condition;
import org.springframework.context.annotation.ConditionContext;
import org.springframework.context.annotation.Conditional;
import org.springframework.context.annotation.Configuration;
import org.springframework.core.env.Environment;
import org.springframework.core.type.AnnotatedTypeMetadata;
import org.springframework.util.ClassUtils;
import quorate.Quorate;

/** Defines the beans with which Spring Cloud finds instances. */
@Configuration(proxyBeanMethods = false)
@ConditionalOnDiscoveryEnabled
@ConditionalOnBooleanProperty(name = "quorate.discovery.enabled", matchIfMissing = true)
final class DiscoveryConfiguration {
    @Bean
    @ConditionalOnBooleanProperty(name = "spring.cloud.discovery.blocking.enabled", matchIfMissing = true)
    DiscoveryClient quorateDiscoveryClient(Services services, Environment environment) {
        return new QuorateDiscoveryClient(services, order(environment));
    }

    @Bean
    @ConditionalOnBooleanProperty(name = "quorate.discovery.heartbeats", matchIfMissing = true)
    Heartbeats quorateHeartbeats(Quorate client, Services services, ApplicationContext context) {
        return new Heartbeats(client, services, context);
    }

    @Bean
    HasFeatures quorateFeatures() {
        return HasFeatures.namedFeature("Quorate Discovery", QuorateDiscoveryClient.class);
    }

    private static int order(Environment environment) {
        return environment.getProperty("quorate.discovery.order", Integer.class, DiscoveryClient.DEFAULT_ORDER);
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnReactiveDiscoveryEnabled
    @EnableConfigurationProperties(DiscoveryClientHealthIndicatorProperties.class)
    static class Reactive {
        @Bean
        ReactiveDiscoveryClient quorateReactiveDiscoveryClient(Services services, Environment environment) {
            return new QuorateReactiveDiscoveryClient(services, order(environment));
        }

        /** Spring Cloud defines the indicator of the blocking clients itself. */
        @Configuration(proxyBeanMethods = false)
        @Conditional(OnHealth.class)
        @ConditionalOnDiscoveryHealthIndicatorEnabled
        static class Actuator {
            @Bean
            ReactiveDiscoveryClientHealthIndicator quorateReactiveDiscoveryHealthIndicator(
                    @Qualifier("quorateReactiveDiscoveryClient") ReactiveDiscoveryClient client,
                    DiscoveryClientHealthIndicatorProperties properties) {
                return new ReactiveDiscoveryClientHealthIndicator(client, properties);
            }
        }
    }

    static final class OnHealth implements Condition {
        @Override
        public boolean matches(ConditionContext context, AnnotatedTypeMetadata metadata) {
            return ClassUtils.isPresent(Boot3.HEALTH, context.getClassLoader())
                    || ClassUtils.isPresent(Boot4.HEALTH, context.getClassLoader());
        }
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(LoadBalancerCacheManager.class)
    static class Balancer {
        private Balancer() {}

        @Bean
        static BalancerSetup quorateBalancerSetup(Environment environment) {
            return new BalancerSetup(environment);
        }
    }
}
