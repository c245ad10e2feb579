package quorate.spring;

import com.zaxxer.hikari.HikariDataSource;
import net.javacrumbs.shedlock.core.LockProvider;
import org.springframework.beans.factory.config.BeanDefinition;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.boot.actuate.endpoint.SanitizingFunction;
import org.springframework.boot.autoconfigure.AutoConfiguration;
import org.springframework.boot.autoconfigure.condition.ConditionalOnBooleanProperty;
import org.springframework.boot.autoconfigure.condition.ConditionalOnClass;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingBean;
import org.springframework.boot.context.properties.ConfigurationPropertiesBinding;
import org.springframework.cloud.client.CommonsClientAutoConfiguration;
import org.springframework.cloud.client.ReactiveCommonsClientAutoConfiguration;
import org.springframework.cloud.client.discovery.simple.SimpleDiscoveryClientAutoConfiguration;
import org.springframework.cloud.client.serviceregistry.ServiceRegistryAutoConfiguration;
import org.springframework.context.ApplicationContext;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Conditional;
import org.springframework.context.annotation.Configuration;
import org.springframework.context.annotation.Import;
import org.springframework.context.annotation.Lazy;
import org.springframework.context.annotation.Role;
import org.springframework.core.Ordered;
import org.springframework.core.env.Environment;
import org.springframework.integration.support.locks.LockRegistry;
import quorate.Quorate;

/** Defines the client and the integrations whose libraries are present. {@code quorate.enabled=false} turns all of them off. */
@AutoConfiguration(
        before = {
            CommonsClientAutoConfiguration.class,
            ReactiveCommonsClientAutoConfiguration.class,
            ServiceRegistryAutoConfiguration.class,
            SimpleDiscoveryClientAutoConfiguration.class
        })
@ConditionalOnBooleanProperty(name = "quorate.enabled", matchIfMissing = true)
@Import({DiscoveryConfiguration.class, RegistryConfiguration.class, Boot3.class, Boot4.class})
public final class QuorateAutoConfiguration {
    QuorateAutoConfiguration() {}

    @Bean
    @Role(BeanDefinition.ROLE_INFRASTRUCTURE)
    static Quorate quorate(Environment environment) {
        return Clients.connect(environment);
    }

    @Bean
    @Role(BeanDefinition.ROLE_INFRASTRUCTURE)
    @ConfigurationPropertiesBinding
    static SealedProperty.Keeper quorateSealedTextConverter() {
        return new SealedProperty.Keeper();
    }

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
    Services quorateServices(Quorate client, ApplicationContext context) {
        return new Services(client, context);
    }

    /** Marks a moment: Spring creates ordered post-processors once injection works, and before the application's beans. */
    static final class BeforeBeans implements BeanPostProcessor, Ordered {
        @Override
        public int getOrder() {
            return LOWEST_PRECEDENCE;
        }
    }

    /** Lets the condition name a missing dependency even if Spring skips the HTTP beans of both Boot lines. */
    @Configuration(proxyBeanMethods = false)
    @Conditional(DeclaredServices.class)
    static class HttpDependencies {}

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(SanitizingFunction.class)
    static class Secrets {
        /** Hides sealed values in the endpoints env and configprops, even if these show other values. */
        @Bean
        @Lazy(false)
        SanitizingFunction quorateSanitizingFunction(ConfigurableApplicationContext context) {
            Imports imports = Imports.of(context);
            // The pool may have any earlier password.
            return data -> data.getValue() instanceof SealedProperty
                            || data.getKey().matches("spring\\.datasource\\.hikari\\.(credentials\\.)?password")
                            || imports.openedTexts().anyMatch(String.valueOf(data.getValue())::contains)
                    ? data.withSanitizedValue()
                    : data;
        }
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(HikariDataSource.class)
    static class Hikari {
        @Bean(PoolCredentials.BEAN)
        @Lazy(false) // It remembers the credentials of the start.
        PoolCredentials quoratePoolCredentials(ApplicationContext context, LiveProperties properties) {
            return new PoolCredentials(context, properties);
        }
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(LockRegistry.class)
    static class Integration {
        @Bean
        @ConditionalOnMissingBean(LockRegistry.class)
        QuorateLockRegistry quorateLockRegistry(Quorate client, Environment environment) {
            return new QuorateLockRegistry(client, environment.getProperty("quorate.locks.directory", "/locks"));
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
