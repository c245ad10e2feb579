package quorate.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.boot.context.config.ConfigDataEnvironmentPostProcessor;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.boot.env.OriginTrackedMapPropertySource;
import org.springframework.core.env.MapPropertySource;
import org.springframework.mock.env.MockEnvironment;

/** Spring Boot itself, reading the same text from a file, gives the expected values. */
class DocumentsTest extends WithMember {
    private static final Map<String, String> FILES = Map.of("app.yaml", """
        db: {max-size: 1, hosts: [a, b, c], labels: {x: base, y: base}}
        ---
        spring.config.activate.on-profile: prod
        db: {maxSize: 2, hosts: [p], labels: {x: prod}}
        ---
        spring: {config: {activate: {onProfile: ["dev & !eu", default]}}}
        db: {hosts: "d,e"}
        ---
        spring.config.activate: {on-profile: "eu, dev", on-cloud-platform: kubernetes}
        db: {hosts: [k]}
        ---
        spring.config.activate.on-cloud-platform: none
        db.labels.y: bare
        """, "app.properties", """
        db.max-size=1
        db.hosts[]=a,b,c
        db.labels[404]=base
        #---
        spring.config.activate.on-profile=prod
        db.max_size=2
        db.hosts[0]=p
        db.labels[500]=prod
        !---
        spring.config.activate.on-cloud-platform=kubernetes
        db.hosts=
        """);

    record Db(int maxSize, List<String> hosts, Map<String, String> labels) {}

    private static MockEnvironment environment(String platform, String profiles) {
        var environment = new MockEnvironment();
        environment
                .getPropertySources()
                .addFirst(new MapPropertySource("platform", Map.of("spring.main.cloud-platform", platform)));
        environment.setActiveProfiles(profiles.split(" ", -1));
        return environment;
    }

    private static MockEnvironment read(String path, String text, MockEnvironment environment) {
        q.put(path, text);
        try (var cache = q.cache(path)) {
            var values = Documents.read(new ConfigImport(path, false, false), cache.snapshot(), environment);
            environment.getPropertySources().addFirst(new OriginTrackedMapPropertySource(path, values));
        }
        return environment;
    }

    @ParameterizedTest
    @CsvSource({"default,none", "prod,none", "dev,none", "dev eu,none", "dev prod,kubernetes", "prod,kubernetes"})
    void documentsApplyAsInAFile(String profiles, String platform, @TempDir Path folder) throws Exception {
        for (var file : FILES.entrySet()) {
            Path path = Files.writeString(folder.resolve(file.getKey()), file.getValue());
            var expected = environment(platform, profiles);
            expected.getPropertySources()
                    .addFirst(new MapPropertySource("file", Map.of("spring.config.location", "file:" + path)));
            ConfigDataEnvironmentPostProcessor.applyTo(expected);
            var actual = read("/" + file.getKey(), file.getValue(), environment(platform, profiles));
            assertEquals(
                    Binder.get(expected).bind("db", Db.class).get(),
                    Binder.get(actual).bind("db", Db.class).get(),
                    file.getKey());
        }
    }

    @Test
    void theOlderConditionAppliesToo() {
        assertEquals(
                "1",
                read("/old", "a: 1\n---\nspring.profiles: prod\na: 2", environment("none", "dev"))
                        .getProperty("a"));
    }

    @Test
    void propertiesAreUtf8() {
        assertEquals(
                "ö😀 € \\€",
                read("/a.properties", "größe=ö😀 \\€ \\\\€", environment("none", "dev"))
                        .getProperty("größe"));
    }

    @ParameterizedTest
    @ValueSource(strings = {"on-profile: a & b | c", "on-cloud-platform: moon"})
    void aMalformedConditionIsInvalid(String condition) {
        assertThrows(
                IllegalArgumentException.class,
                () -> read("/bad", "spring.config.activate." + condition, environment("none", "dev")));
    }
}
