package quorate.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;

import jakarta.validation.Valid;
import jakarta.validation.constraints.NotNull;
import java.lang.annotation.Retention;
import java.lang.annotation.RetentionPolicy;
import java.math.BigDecimal;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.UUID;
import org.junit.jupiter.api.Test;
import org.springframework.beans.factory.support.DefaultListableBeanFactory;
import org.springframework.beans.factory.support.RootBeanDefinition;
import org.springframework.boot.context.properties.ConfigurationProperties;
import org.springframework.boot.context.properties.bind.BindMethod;
import org.springframework.boot.context.properties.bind.DefaultValue;
import org.springframework.mock.env.MockEnvironment;
import org.springframework.test.util.ReflectionTestUtils;
import org.springframework.validation.annotation.Validated;
import org.yaml.snakeyaml.Yaml;

/** Runs the shared table of decoding cases. {@code decoding-differences.yaml} has the cases that Spring binds in its own way. */
class DecodingTest extends WithMember {
    private static final String INVALID = "invalid";

    @Retention(RetentionPolicy.RUNTIME)
    @ConfigurationProperties("c")
    @Validated
    @interface Type {
        String name();
    }

    record Inner(@NotNull Integer size, @DefaultValue("7") Integer idle) {}

    @Type(name = "string")
    record OfString(@NotNull String v) {}

    @Type(name = "integer")
    record OfInteger(@NotNull Integer v) {}

    @Type(name = "float")
    record OfFloat(@NotNull Double v) {}

    @Type(name = "boolean")
    record OfBoolean(@NotNull Boolean v) {}

    @Type(name = "long")
    record OfLong(@NotNull Long v) {}

    @Type(name = "duration")
    record OfDuration(@NotNull Duration v) {}

    @Type(name = "default_string")
    record OfDefaultString(@DefaultValue("d") String v) {}

    @Type(name = "default_integer")
    record OfDefaultInteger(@DefaultValue("7") Integer v) {}

    @Type(name = "default_boolean")
    record OfDefaultBoolean(@DefaultValue("true") Boolean v) {}

    @Type(name = "optional_string")
    record OfOptionalString(String v) {}

    @Type(name = "optional_integer")
    record OfOptionalInteger(Integer v) {}

    @Type(name = "integer_list")
    record OfIntegerList(@DefaultValue List<@NotNull Integer> v) {}

    @Type(name = "string_list")
    record OfStringList(@DefaultValue List<String> v) {}

    @Type(name = "integer_map")
    record OfIntegerMap(@DefaultValue Map<String, Integer> v) {}

    @Type(name = "nested")
    record OfNested(@NotNull @Valid Inner v) {}

    @Type(name = "optional_nested")
    record OfOptionalNested(@Valid Inner v) {}

    @Type(name = "names")
    record OfNames(
            @DefaultValue("7") int max_size,
            @DefaultValue("7") int minSize) {}

    private final Imports imports = new Imports();

    @Test
    void springBindsEachCaseAsTheTableOrTheDifferencesSay() throws Exception {
        List<Map<String, Object>> cases =
                new Yaml().load(Files.readString(Path.of("../conformance/tables/decoding.json")));
        Map<String, Object> differences =
                new Yaml().load(Files.readString(Path.of("src/test/decoding-differences.yaml")));
        var beans = new DefaultListableBeanFactory();
        for (Class<?> type : getClass().getDeclaredClasses()) {
            if (type.isAnnotationPresent(Type.class)) {
                var definition = new RootBeanDefinition(type);
                definition.setAttribute(BindMethod.class.getName(), BindMethod.VALUE_OBJECT);
                beans.registerBeanDefinition(type.getAnnotation(Type.class).name(), definition);
            }
        }
        var bindings = new Bindings(beans, imports);
        List<String> wrong = new ArrayList<>();
        for (Map<String, Object> each : cases) {
            Object expected = each.getOrDefault("value", INVALID);
            Object own = differences.remove(each.get("name"));
            List<?> allowed = own instanceof List<?> several ? several : List.of(own == null ? expected : own);
            Object actual =
                    plain(bind(bindings, beans.getType((String) each.get("type")), (Map<?, ?>) each.get("tree")));
            if (allowed.stream().map(DecodingTest::plain).noneMatch(actual::equals)) {
                wrong.add(each.get("name") + " => " + actual + ", not " + allowed);
            }
        }
        assertEquals("", String.join("\n", wrong));
        assertEquals(Map.of(), differences);
    }

    private Object bind(Bindings bindings, Class<?> type, Map<?, ?> tree) {
        String directory = "/" + UUID.randomUUID();
        tree.forEach((key, value) -> q.put(directory + key, (String) value));
        var source = new ConfigImport(directory + "/c?prefix=c", false, false);
        var environment = new MockEnvironment();
        environment.getPropertySources().addFirst(source.anchor());
        imports.attach(environment);
        try (var cache = q.cache(source.path)) {
            Map<String, Object> values = Documents.read(source, cache.snapshot(), environment);
            return imports.pin(Map.of(source, values), () -> bindings.create(Bindings.copy(environment), type));
        } catch (IllegalArgumentException error) {
            assertFalse(error.getMessage().contains("secret"), error::getMessage);
            return INVALID;
        }
    }

    /** Makes maps of records, and text of numbers. */
    private static Object plain(Object value) {
        Map<Object, Object> fields = new TreeMap<>();
        if (value instanceof Record) {
            for (var field : value.getClass().getRecordComponents()) {
                fields.put(field.getName(), plain(ReflectionTestUtils.getField(value, field.getName())));
            }
            return fields;
        }
        if (value instanceof Map<?, ?> map) {
            map.forEach((name, item) -> fields.put(name, plain(item)));
            return fields;
        }
        if (value instanceof List<?> list) {
            return list.stream().map(DecodingTest::plain).toList();
        }
        if (value instanceof Duration duration) {
            return plain(duration.toMillis());
        }
        return value instanceof Number
                ? new BigDecimal(value.toString()).stripTrailingZeros().toPlainString()
                : value;
    }
}
