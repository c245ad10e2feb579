package quorate.spring;

import java.io.IOException;
import java.util.List;
import org.springframework.boot.SpringBootVersion;
import org.springframework.context.ApplicationContextInitializer;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.core.io.ClassPathResource;
import org.springframework.core.io.support.PropertiesLoaderUtils;

/**
 * Names the missing step if Boot 4 meets the Spring Cloud of Boot 3, which the starter brings by default. A pom cannot choose by
 * the version of Boot. Spring Cloud's own check comes too late: the start fails before it, with a missing class.
 */
final class CloudVersionCheck implements ApplicationContextInitializer<ConfigurableApplicationContext> {
    private static final String ADVICE = """
        Spring Boot %1$s does not work with %2$s %3$s. Add this to your pom.xml:

        <dependencyManagement>
          <dependencies>
            <dependency>
              <groupId>org.springframework.cloud</groupId>
              <artifactId>spring-cloud-dependencies</artifactId>
              <version>%4$s</version>
              <type>pom</type>
              <scope>import</scope>
            </dependency>
          </dependencies>
        </dependencyManagement>

        With Gradle, add: implementation(platform("org.springframework.cloud:spring-cloud-dependencies:%4$s"))
        """;

    @Override
    public void initialize(ConfigurableApplicationContext context) {
        check(SpringBootVersion.getVersion(), context.getClassLoader());
    }

    static void check(String boot, ClassLoader loader) {
        if (!boot.startsWith("4.")) {
            return;
        }
        for (String artifact : List.of("spring-cloud-commons", "spring-cloud-context")) {
            String cloud = version(artifact, loader);
            if (cloud.startsWith("4.")) {
                String train = boot.matches("4\\.[01]\\..*") ? "2025.1.5" : "2026.0.0";
                throw new IllegalStateException(ADVICE.formatted(boot, artifact, cloud, train));
            }
        }
    }

    /** Is empty if a repackaged jar has dropped the file. */
    private static String version(String artifact, ClassLoader loader) {
        var file = new ClassPathResource(
                "META-INF/maven/org.springframework.cloud/" + artifact + "/pom.properties", loader);
        try {
            return PropertiesLoaderUtils.loadProperties(file).getProperty("version", "");
        } catch (IOException missing) {
            return "";
        }
    }
}
