package quorate.spring;

import org.springframework.beans.factory.DisposableBean;
import org.springframework.beans.factory.FactoryBean;
import org.springframework.beans.factory.support.BeanDefinitionRegistry;
import org.springframework.beans.factory.support.RootBeanDefinition;
import org.springframework.context.annotation.ImportBeanDefinitionRegistrar;
import org.springframework.core.env.Environment;
import org.springframework.core.type.AnnotationMetadata;
import quorate.Quorate;

/**
 * Defines the bean {@link Quorate}. A {@code @Bean} method would not do: post-processors list the methods of each bean, and
 * that fails for {@code Quorate} unless the application has gRPC. They skip the product of a synthetic factory.
 */
final class ClientRegistrar implements ImportBeanDefinitionRegistrar {
    private final Environment environment;

    ClientRegistrar(Environment environment) {
        this.environment = environment;
    }

    @Override
    public void registerBeanDefinitions(AnnotationMetadata metadata, BeanDefinitionRegistry registry) {
        var definition = new RootBeanDefinition(Factory.class, () -> new Factory(Clients.connect(environment)));
        definition.setSynthetic(true);
        // Otherwise, lazy initialization lists the methods too, in search of @Scheduled.
        definition.setLazyInit(false);
        definition.setAttribute(FactoryBean.OBJECT_TYPE_ATTRIBUTE, Quorate.class);
        registry.registerBeanDefinition("quorate", definition);
    }

    private record Factory(Quorate client) implements FactoryBean<Quorate>, DisposableBean {
        @Override
        public Quorate getObject() {
            return client;
        }

        @Override
        public Class<?> getObjectType() {
            return Quorate.class;
        }

        @Override
        public void destroy() {
            client.close();
        }
    }
}
