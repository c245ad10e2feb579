package quorate.spring;

import java.lang.reflect.AnnotatedElement;
import java.lang.reflect.Executable;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.lang.reflect.Parameter;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collection;
import java.util.List;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.Supplier;
import java.util.stream.Collectors;
import org.springframework.beans.SimpleTypeConverter;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.beans.factory.config.PlaceholderConfigurerSupport;
import org.springframework.beans.factory.support.RootBeanDefinition;
import org.springframework.boot.autoconfigure.context.PropertyPlaceholderAutoConfiguration;
import org.springframework.boot.context.properties.ConfigurationProperties;
import org.springframework.boot.context.properties.ConfigurationPropertiesBinding;
import org.springframework.boot.context.properties.bind.BindContext;
import org.springframework.boot.context.properties.bind.BindException;
import org.springframework.boot.context.properties.bind.BindHandler;
import org.springframework.boot.context.properties.bind.BindMethod;
import org.springframework.boot.context.properties.bind.Bindable;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.boot.context.properties.bind.PlaceholdersResolver;
import org.springframework.boot.context.properties.bind.PropertySourcesPlaceholdersResolver;
import org.springframework.boot.context.properties.bind.handler.IgnoreErrorsBindHandler;
import org.springframework.boot.context.properties.bind.handler.IgnoreTopLevelConverterNotFoundBindHandler;
import org.springframework.boot.context.properties.bind.handler.NoUnboundElementsBindHandler;
import org.springframework.boot.context.properties.bind.validation.BindValidationException;
import org.springframework.boot.context.properties.bind.validation.ValidationBindHandler;
import org.springframework.boot.context.properties.source.ConfigurationPropertyName;
import org.springframework.boot.context.properties.source.ConfigurationPropertySources;
import org.springframework.boot.context.properties.source.UnboundElementsSourceFilter;
import org.springframework.boot.convert.ApplicationConversionService;
import org.springframework.boot.logging.LogLevel;
import org.springframework.boot.validation.MessageInterpolatorFactory;
import org.springframework.core.MethodParameter;
import org.springframework.core.NestedExceptionUtils;
import org.springframework.core.annotation.AnnotatedElementUtils;
import org.springframework.core.convert.TypeDescriptor;
import org.springframework.core.env.ConfigurableEnvironment;
import org.springframework.core.env.MutablePropertySources;
import org.springframework.util.ClassUtils;
import org.springframework.util.CollectionUtils;
import org.springframework.util.ObjectUtils;
import org.springframework.util.ReflectionUtils;
import org.springframework.util.function.SingletonSupplier;
import org.springframework.validation.FieldError;
import org.springframework.validation.Validator;
import org.springframework.validation.annotation.Validated;
import org.springframework.validation.beanvalidation.OptionalValidatorFactoryBean;
import quorate.InvalidConfigException;
import quorate.SealedText;

/**
 * Binds properties to new objects of the types that the application's beans ask for, and so finds invalid values before a
 * bean sees them. Each failure is an {@link InvalidConfigException} without Spring's own as its cause, because that quotes values.
 */
final class Bindings {
    /** An object that a {@code @Bean} method prepares is not {@code complete} here, so its constraints are not checked. */
    record Target(
            String bean, Class<?> type, ConfigurationProperties annotation, BindMethod method, boolean complete) {}

    /** The application may never create a {@code lazy} bean, and then needs none of its properties. */
    private record Placeholder(String expression, TypeDescriptor type, boolean lazy, boolean singleton) {}

    private final ConfigurableListableBeanFactory beans;
    private final Imports imports;
    private final ApplicationConversionService conversions = new ApplicationConversionService();
    private final List<Target> targets = new ArrayList<>();
    private final List<Placeholder> placeholders = new ArrayList<>();
    private final Set<Placeholder> onceValid = ConcurrentHashMap.newKeySet();
    private final Supplier<Validator> constraints = SingletonSupplier.of(() -> Constraints.validator());

    Bindings(ConfigurableListableBeanFactory beans, Imports imports) {
        this.imports = imports;
        this.beans = beans;
        ApplicationConversionService.addBeans(conversions, beans, ConfigurationPropertiesBinding.VALUE);
        for (String name : beans.getBeanDefinitionNames()) {
            var definition = (RootBeanDefinition) beans.getMergedBeanDefinition(name);
            if (!definition.isAbstract() && !beans.isFactoryBean(name)) {
                Class<?> type = beans.getType(name, false);
                if (type != null) {
                    inspect(name, definition, ClassUtils.getUserClass(type));
                }
            }
        }
    }

    List<Target> targets() {
        return targets;
    }

    /** The expressions of {@code @Value} that Spring never evaluates again. */
    List<String> singletonExpressions() {
        return placeholders.stream()
                .filter(Placeholder::singleton)
                .map(Placeholder::expression)
                .toList();
    }

    static MutablePropertySources copy(ConfigurableEnvironment environment) {
        var sources = new MutablePropertySources();
        // The attached source has caches that other threads use.
        environment.getPropertySources().stream()
                .filter(each -> !ConfigurationPropertySources.isAttachedConfigurationPropertySource(each))
                .forEach(sources::addLast);
        return sources;
    }

    /** While some imports are {@code unread}, a placeholder may still get its value from one of them. */
    static void checkLogLevels(Imports imports, MutablePropertySources sources, boolean unread) {
        var placeholders = new PropertySourcesPlaceholdersResolver(sources);
        PlaceholdersResolver resolver = value -> {
            Object level = placeholders.resolvePlaceholders(value);
            return unread && String.valueOf(level).contains("${") ? LogLevel.INFO : level;
        };
        try {
            new Binder(ConfigurationPropertySources.from(sources), resolver)
                    .bind("logging.level", Bindable.mapOf(String.class, LogLevel.class));
        } catch (BindException error) {
            throw describe(imports, error);
        }
    }

    void check(MutablePropertySources sources) {
        checkLogLevels(imports, sources, false);
        Binder binder = binder(sources);
        targets.forEach(target -> bind(sources, binder, target));
        var resolver = ConfigurationPropertySources.createPropertyResolver(sources);
        // As in an injection, property editors take over where a conversion fails. They know "classpath:".
        var converter = new SimpleTypeConverter();
        converter.setConversionService(conversions);
        beans.copyRegisteredEditorsTo(converter);
        List<Placeholder> valid = new ArrayList<>();
        for (Placeholder each : placeholders) {
            if (each.type().getType() == SealedText.class) {
                throw new InvalidConfigException(
                        each.expression() + " would be opened; a SealedText needs @ConfigurationProperties");
            }
            String text = null;
            try {
                text = resolver.resolveRequiredPlaceholders(each.expression());
                if (!text.contains("#{")
                        && ClassUtils.isSimpleValueType(each.type().getType())
                        && conversions.canConvert(String.class, each.type().getType())) {
                    requireFinite(
                            text, converter.convertIfNecessary(text, each.type().getType(), each.type()));
                }
                valid.add(each);
            } catch (RuntimeException error) {
                rethrowSealFault(error, each.expression());
                // For a lazy bean, only the faults of an import count.
                if (!each.lazy() || onceValid.contains(each) || imports.hasValue(text)) {
                    throw new InvalidConfigException(each.expression() + " is missing or no valid "
                            + each.type().getName());
                }
            }
        }
        onceValid.addAll(valid);
    }

    Object create(MutablePropertySources sources, Class<?> type) {
        for (Target target : targets) {
            if (target.type() == type && target.complete()) {
                return bind(sources, binder(sources), target);
            }
        }
        throw new IllegalArgumentException(type.getName()
                + " is no @ConfigurationProperties class that properties alone can create; list such a class"
                + " in @EnableConfigurationProperties");
    }

    Object create(MutablePropertySources sources, Target target) {
        return bind(sources, binder(sources), target);
    }

    private void inspect(String name, RootBeanDefinition definition, Class<?> type) {
        Method factory = definition.getResolvedFactoryMethod();
        var annotation = beans.findAnnotationOnBean(name, ConfigurationProperties.class, false);
        if (annotation != null) {
            if (definition.getAttribute(BindMethod.class.getName()) == BindMethod.VALUE_OBJECT) {
                targets.add(new Target(name, type, annotation, BindMethod.VALUE_OBJECT, true));
                return;
            }
            if (Arrays.stream(type.getDeclaredConstructors()).anyMatch(each -> each.getParameterCount() == 0)) {
                targets.add(new Target(
                        name, type, annotation, BindMethod.JAVA_BEAN, definition.getFactoryMethodName() == null));
            }
        }
        ReflectionUtils.doWithFields(
                type,
                field -> note(field, definition, () -> new TypeDescriptor(field)),
                field -> !Modifier.isStatic(field.getModifiers()));
        Executable[] creators = factory == null ? type.getDeclaredConstructors() : new Executable[] {factory};
        if (creators.length == 1) {
            for (Parameter parameter : creators[0].getParameters()) {
                note(parameter, definition, () -> new TypeDescriptor(MethodParameter.forParameter(parameter)));
            }
        }
    }

    private void note(AnnotatedElement element, RootBeanDefinition bean, Supplier<TypeDescriptor> type) {
        Value value = element.getAnnotation(Value.class);
        // An expression can come from a placeholder configurer that tolerates or supplies missing properties.
        if (value != null && hasOnlyDefaultConfigurer()) {
            boolean lazy = bean.isLazyInit() || bean.isPrototype();
            placeholders.add(new Placeholder(value.value(), type.get(), lazy, bean.isSingleton()));
        }
    }

    private boolean hasOnlyDefaultConfigurer() {
        return Arrays.stream(beans.getBeanNamesForType(PlaceholderConfigurerSupport.class, false, false))
                .allMatch(name -> beans.containsBeanDefinition(name)
                        && PropertyPlaceholderAutoConfiguration.class
                                .getName()
                                .equals(beans.getBeanDefinition(name).getBeanClassName()));
    }

    private Binder binder(MutablePropertySources sources) {
        return new Binder(
                ConfigurationPropertySources.from(sources),
                new PropertySourcesPlaceholdersResolver(sources),
                conversions,
                beans::copyRegisteredEditorsTo);
    }

    private Object bind(MutablePropertySources sources, Binder binder, Target target) {
        BindHandler handler =
                new IgnoreTopLevelConverterNotFoundBindHandler(Imports.opening(new FiniteNumbers(sources)));
        if (target.annotation().ignoreInvalidFields()) {
            handler = new IgnoreErrorsBindHandler(handler);
        }
        if (!target.annotation().ignoreUnknownFields()) {
            handler = new NoUnboundElementsBindHandler(handler, new UnboundElementsSourceFilter());
        }
        if (target.complete()
                && AnnotatedElementUtils.hasAnnotation(target.type(), Validated.class)
                && ClassUtils.isPresent("jakarta.validation.Validator", beans.getBeanClassLoader())) {
            handler = new ValidationBindHandler(handler, constraints.get());
        }
        Bindable<?> bindable = Bindable.of(target.type()).withBindMethod(target.method());
        String prefix = target.annotation().prefix();
        try {
            return target.complete()
                    ? binder.bindOrCreate(prefix, bindable, handler)
                    : binder.bind(prefix, bindable, handler);
        } catch (BindException error) {
            throw describe(imports, error);
        }
    }

    /** The library's message says why a sealed value does not open, and quotes no value. As the cause, it starts the retries. */
    private static void rethrowSealFault(RuntimeException error, String reader) {
        if (NestedExceptionUtils.getMostSpecificCause(error) instanceof InvalidConfigException fault) {
            var named = new InvalidConfigException(reader + ": " + fault.getMessage());
            named.initCause(fault);
            throw named;
        }
    }

    private static InvalidConfigException describe(Imports imports, BindException error) {
        String name = imports.shown(error.getName().toString());
        boolean hidesNames = !name.equals(error.getName().toString());
        rethrowSealFault(error, name);
        String text =
                "the property " + name + " is no valid " + error.getTarget().getType();
        if (error.getCause() instanceof BindValidationException broken) {
            text += broken.getValidationErrors().getAllErrors().stream()
                    .map(each -> (each instanceof FieldError field ? field.getField() + " " : "") + "violates @"
                            + each.getCode())
                    .map(fault -> hidesNames ? fault.replaceAll("(?s)\\[.*]", "[*]") : fault)
                    .collect(Collectors.joining(", ", ": ", ""));
        } else if (error.getOrigin() != null) {
            text += " (" + error.getOrigin() + ")";
        }
        return new InvalidConfigException(text);
    }

    /** Java parses NaN and 1e999. Only an imported text is refused, because the application's own files may intend these. */
    private void requireFinite(Object text, Object value) {
        if (!isFinite(value) && imports.hasValue(text)) {
            throw new IllegalArgumentException("a number is not finite");
        }
    }

    private static boolean isFinite(Object value) {
        if (value instanceof Collection<?> items) {
            return items.stream().allMatch(Bindings::isFinite);
        }
        if (ObjectUtils.isArray(value)) {
            return isFinite(CollectionUtils.arrayToList(value));
        }
        return !(value instanceof Double || value instanceof Float) || Double.isFinite(((Number) value).doubleValue());
    }

    private final class FiniteNumbers implements BindHandler {
        private final PlaceholdersResolver resolver;

        FiniteNumbers(MutablePropertySources sources) {
            resolver = new PropertySourcesPlaceholdersResolver(sources);
        }

        @Override
        public Object onSuccess(
                ConfigurationPropertyName name, Bindable<?> target, BindContext context, Object result) {
            if (!isFinite(result) && context.getConfigurationProperty() != null) {
                Object text = context.getConfigurationProperty().getValue();
                requireFinite(resolver.resolvePlaceholders(text), result);
            }
            return result;
        }
    }

    /** A separate class, because Bean Validation is optional. */
    private static final class Constraints {
        static Validator validator() {
            var validator = new OptionalValidatorFactoryBean();
            validator.setMessageInterpolator(new MessageInterpolatorFactory().getObject());
            validator.afterPropertiesSet();
            return validator;
        }
    }
}
