package quorate.spring;

import java.beans.PropertyDescriptor;
import java.util.Collection;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import org.springframework.aop.framework.AopProxyUtils;
import org.springframework.beans.BeanUtils;
import org.springframework.boot.context.properties.bind.BindMethod;
import org.springframework.boot.context.properties.source.ConfigurationPropertyName;
import org.springframework.boot.context.properties.source.ConfigurationPropertyName.Form;
import org.springframework.boot.logging.LogLevel;
import org.springframework.boot.logging.LoggingSystem;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.util.ReflectionUtils;

/**
 * Undoes the effect of removed properties, such as those that only a candidate had. Spring applies only the properties
 * that exist, so a setter or a logger would keep its value.
 */
final class Removals {
    private static final String LEVEL = "logging.level.";

    private Removals() {}

    /** The environment must have the new values already. Spring's own refresh must follow. */
    static void undo(ConfigurableApplicationContext context, Bindings bindings, Set<String> removed) {
        for (String name : removed) {
            if (name.startsWith(LEVEL)) {
                String logger = name.substring(LEVEL.length());
                boolean isRoot = logger.equalsIgnoreCase(LoggingSystem.ROOT_LOGGER_NAME);
                LoggingSystem.get(context.getClassLoader())
                        .setLogLevel(isRoot ? null : logger, isRoot ? LogLevel.INFO : null);
            }
        }
        for (Bindings.Target target : bindings.targets()) {
            String prefix = target.annotation().prefix();
            List<ConfigurationPropertyName> own = removed.stream()
                    .map(name -> ConfigurationPropertyName.adapt(name, '.'))
                    .filter(name -> Restarts.covers(List.of(prefix), name))
                    .toList();
            Object bean = own.isEmpty() ? null : context.getBeanFactory().getSingleton(target.bean());
            if (bean != null && target.complete() && target.method() == BindMethod.JAVA_BEAN) {
                Object live = Objects.requireNonNullElse(AopProxyUtils.getSingletonTarget(bean), bean);
                Object fresh = bindings.create(Bindings.copy(context.getEnvironment()), target);
                int depth = ConfigurationPropertyName.of(prefix).getNumberOfElements();
                own.forEach(name -> reset(live, fresh, name, depth));
            }
        }
    }

    /** Copies the field that the name leads to. Other fields may have state that no property has set. */
    private static void reset(Object live, Object fresh, ConfigurationPropertyName name, int depth) {
        if (depth >= name.getNumberOfElements()) {
            return;
        }
        for (PropertyDescriptor field : BeanUtils.getPropertyDescriptors(fresh.getClass())) {
            if (!field.getName().replace("_", "").equalsIgnoreCase(name.getElement(depth, Form.UNIFORM))) {
                continue;
            }
            Object old = read(live, field);
            Object next = read(fresh, field);
            boolean isContainer = old instanceof Map || old instanceof Collection || old instanceof Object[];
            boolean isNested = old != null && next != null && !isContainer && depth + 1 < name.getNumberOfElements();
            if (isNested && !(old instanceof Record)) {
                reset(old, next, name, depth + 1);
            } else if (field.getWriteMethod() != null
                    && (next != null || !field.getPropertyType().isPrimitive())) {
                ReflectionUtils.makeAccessible(field.getWriteMethod());
                ReflectionUtils.invokeMethod(field.getWriteMethod(), live, next);
            } else if (old instanceof Map<?, ?> entries) {
                refill(entries, (Map<?, ?>) next);
            } else if (old instanceof Collection<?> items) {
                refill(items, (Collection<?>) next);
            }
        }
    }

    /** A setter without a getter usually has a field of its name. Without both, the result is null. */
    private static Object read(Object bean, PropertyDescriptor property) {
        if (property.getReadMethod() != null) {
            ReflectionUtils.makeAccessible(property.getReadMethod());
            return ReflectionUtils.invokeMethod(property.getReadMethod(), bean);
        }
        var field = ReflectionUtils.findField(bean.getClass(), property.getName(), property.getPropertyType());
        if (field == null) {
            return null;
        }
        ReflectionUtils.makeAccessible(field);
        return ReflectionUtils.getField(field, bean);
    }

    @SuppressWarnings("unchecked") // Both come from the same getter.
    private static <K, V> void refill(Map<K, V> live, Map<?, ?> fresh) {
        live.keySet().retainAll(fresh.keySet());
        live.putAll((Map<K, V>) fresh);
    }

    @SuppressWarnings("unchecked") // Both come from the same getter.
    private static <E> void refill(Collection<E> live, Collection<?> fresh) {
        live.clear();
        live.addAll((Collection<E>) fresh);
    }
}
