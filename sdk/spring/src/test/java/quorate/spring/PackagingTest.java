package quorate.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.lang.reflect.RecordComponent;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeSet;
import java.util.regex.Pattern;
import org.junit.jupiter.api.Test;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.SpringBootVersion;
import org.springframework.core.io.ClassPathResource;
import org.springframework.test.util.ReflectionTestUtils;
import org.yaml.snakeyaml.Yaml;

/** The jar's metadata for IDEs, and its advice for a wrong class path. */
class PackagingTest {
    @Test
    void theMetadataDescribesExactlyThePropertiesThatTheCodeReads() throws Exception {
        Set<String> read = new TreeSet<>();
        try (var sources = Files.list(Path.of("src/main/java/quorate/spring"))) {
            for (Path source : sources.toList()) {
                Pattern.compile("\"(quorate\\.[a-z.-]*[a-z])\"")
                        .matcher(Files.readString(source))
                        .results()
                        .forEach(match -> read.add(match.group(1)));
            }
        }
        ((List<?>) ReflectionTestUtils.getField(Clients.class, "SETTINGS"))
                .forEach(name -> read.add("quorate." + name));
        // The first is only a prefix, and the library reads the second only to refuse it.
        read.removeAll(Set.of("quorate.registration", "quorate.at"));
        for (RecordComponent setting : OwnRegistration.Settings.class.getRecordComponents()) {
            read.add("quorate.registration." + setting.getName());
        }

        // The starter precedes Spring's jars on the class path.
        var file = new ClassPathResource("META-INF/spring-configuration-metadata.json");
        Map<String, List<Map<String, Object>>> metadata =
                new Yaml().load(file.getContentAsString(StandardCharsets.UTF_8));
        Set<Object> described = new TreeSet<>();
        for (Map<String, Object> property : metadata.get("properties")) {
            assertTrue(property.keySet().containsAll(List.of("type", "description")), property::toString);
            described.add(property.get("name"));
        }
        read.add("management.health.quorate.enabled");
        assertEquals(read, described);
    }

    @Test
    void boot4WithTheOlderSpringCloudNamesTheReleaseToImport() {
        ClassLoader loader = getClass().getClassLoader();
        Map.of("4.0.10", "2025.1.5", "4.2.0", "2026.0.0").forEach((boot, train) -> {
            if (SpringBootVersion.getVersion().startsWith("3.")) {
                var error = assertThrows(IllegalStateException.class, () -> CloudVersionCheck.check(boot, loader));
                assertTrue(error.getMessage().contains("<version>" + train + "</version>"), error::getMessage);
            } else {
                CloudVersionCheck.check(boot, loader);
            }
        });
        assertTrue(new SpringApplication().getInitializers().stream().anyMatch(CloudVersionCheck.class::isInstance));
    }

    @Test
    void httpByNameListsItsMissingDependencies() {
        var error = assertThrows(
                IllegalStateException.class,
                () -> DeclaredServices.checkDependencies(ClassLoader.getPlatformClassLoader()));
        assertTrue(
                error.getMessage().matches(".*:httpclient5 and .*:spring-boot-starter-restclient"), error::getMessage);
    }
}
