package quorate.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.zaxxer.hikari.HikariDataSource;
import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.sql.DriverManager;
import java.util.List;
import java.util.Map;
import java.util.function.Supplier;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.boot.context.properties.ConfigurationProperties;
import org.springframework.boot.context.properties.EnableConfigurationProperties;
import org.springframework.boot.test.system.CapturedOutput;
import org.springframework.boot.test.system.OutputCaptureExtension;
import org.springframework.cloud.context.config.annotation.RefreshScope;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.context.annotation.Import;
import org.springframework.core.NestedExceptionUtils;
import org.springframework.web.client.RestClient;
import quorate.SealedText;

/** Each plain text begins with {@link #SECRET}, except for numbers. */
@ExtendWith(OutputCaptureExtension.class)
class SealedTest extends WithRollouts {
    private static final String SECRET = "s3cret";

    @ConfigurationProperties("vault")
    record Vault(
            String word, int size, List<String> items, Map<String, Object> any, SealedText kept, SealedText bare) {}

    @Configuration(proxyBeanMethods = false)
    @Import(ConfigTest.App.class)
    @EnableConfigurationProperties(Vault.class)
    static class App {
        @Bean
        @RefreshScope
        Supplier<String> url(@Value("db://${token:none}") String url) {
            return () -> url;
        }
    }

    @Configuration(proxyBeanMethods = false)
    @EnableAutoConfiguration
    @EnableConfigurationProperties(Vault.class)
    static class Shop {}

    private String identity;

    @BeforeEach
    void makeIdentities() throws IOException {
        for (String name : List.of("own", "other")) {
            String file = outputOf(command("seal", "keygen"), 0);
            Files.writeString(folder.resolve(name + ".key"), file.replaceFirst("(?s).*(AGE-SECRET\\S+).*", "$1"));
            Files.writeString(folder.resolve(name), file.replaceFirst("(?s).*?(age1\\S+).*", "$1"));
        }
        identity = "quorate.identity-file=" + folder.resolve("own.key");
    }

    private String seal(String plain, String recipient) throws IOException {
        Process process = command("seal", "@" + recipient);
        try (var input = process.getOutputStream()) {
            input.write(plain.getBytes(StandardCharsets.UTF_8));
        }
        return outputOf(process, 0).strip();
    }

    @Test
    void onlyValuesThatBeansReadAreOpened(CapturedOutput log) throws Exception {
        String foreign = seal(SECRET, "other");
        String own = seal(SECRET + "${x}", "own");
        q.put("/low/vault/size", foreign);
        q.put("/sealed", "vault: {word: '" + own + "', items: ['" + own + "'], any: {a: '" + own + "'}, bare: b}");
        q.put("/sealed/vault/size", seal("7", "own"));
        q.put("/sealed/vault/kept", foreign);
        q.put("/sealed/unread", foreign);
        q.put("/sealed/token", seal(SECRET, "own"));
        q.put("/whole", seal("pool: {name: " + SECRET + ", size: 4}", "own"));
        String imports = "spring.config.import=quorate:/low,quorate:/sealed,quorate:/whole";
        try (var app = run(App.class, imports, identity)) {
            String word = SECRET + "${x}";
            var expected =
                    new Vault(word, 7, List.of(word), Map.of("a", word), new SealedText(foreign), new SealedText("b"));
            assertEquals(expected, app.getBean(Vault.class));
            assertEquals(expected, app.getBean(LiveProperties.class).get(Vault.class));
            assertEquals("db://" + SECRET, app.getBean("url", Supplier.class).get());
            assertEquals(new ConfigTest.Pool(SECRET, 4, null), ConfigTest.pool(app));

            var faults = Map.of(
                    "/sealed/token", List.of(foreign, "/sealed/token is sealed for other recipients"),
                    "/sealed/vault/any/b", List.of(foreign, "/sealed/vault/any/b is sealed for other recipients"),
                    "/sealed/vault/word", List.of("a" + own, "seal the whole value"),
                    "/sealed/vault/size", List.of(own, "vault.size is no valid int"));
            for (var fault : faults.entrySet()) {
                q.put(fault.getKey(), fault.getValue().get(0));
                await(true, () -> log.getAll().contains(fault.getValue().get(1)));
                assertEquals("invalid", ConfigTest.state(app, "/sealed"));
                q.put(fault.getKey(), "1");
                await("current", () -> ConfigTest.state(app, "/sealed"));
            }
        }
        assertFalse(log.getAll().contains(SECRET));
    }

    @Test
    void aStartWithoutAnIdentityNamesTheVariable() throws IOException {
        q.put("/locked/vault/word", seal(SECRET, "own"));
        var error = assertThrows(
                RuntimeException.class,
                () -> run(App.class, "spring.config.import=quorate:/locked", "logging.level.root=off"));
        String message = NestedExceptionUtils.getMostSpecificCause(error).getMessage();
        assertTrue(
                message.contains("/locked/vault/word is sealed") && message.contains("QUORATE_IDENTITY_FILE"), message);
    }

    @Test
    void aRolloutRotatesThePasswordOfARunningPool(CapturedOutput log) throws Exception {
        String url = "jdbc:h2:mem:rotated";
        q.put("/db/spring/datasource/url", url);
        q.put("/db/spring/datasource/password", seal(SECRET + "-1", "own"));
        q.put("/db/unread", seal(SECRET, "other"));
        q.put("/db/vault/word", "visible-word");
        q.put("/db/vault/items/0", "with-${spring.datasource.password}");
        try (var admin = DriverManager.getConnection(url, "shop", SECRET + "-1");
                var statement = admin.createStatement();
                var app = run(
                        Shop.class,
                        "spring.config.import=quorate:/db",
                        identity,
                        "quorate.reader=canary",
                        "spring.datasource.username=shop",
                        "spring.main.web-application-type=servlet",
                        "server.address=127.0.0.1",
                        "server.port=0",
                        "management.endpoints.web.exposure.include=env,configprops",
                        "management.endpoint.env.show-values=always",
                        "management.endpoint.configprops.show-values=always")) {
            var pool = app.getBean(HikariDataSource.class);
            pool.getConnection().close();
            for (String endpoint : List.of("env", "configprops/vault", "configprops/spring.datasource")) {
                String port = app.getEnvironment().getProperty("local.server.port");
                String shown = RestClient.create()
                        .get()
                        .uri("http://127.0.0.1:" + port + "/actuator/" + endpoint)
                        .retrieve()
                        .body(String.class);
                assertTrue(shown.contains("visible-word") || shown.contains(url), endpoint);
                assertFalse(shown.contains(SECRET), endpoint);
            }

            await(true, () -> readers("/db").contains("canary"));
            String output = outputOf(rollOutYaml("/db", "spring: {datasource: {url: wrong}}", "0s"), WENT_BACK);
            assertTrue(output.contains("only a restart applies spring.datasource.url"), output);

            String next = "spring: {datasource: {password: '" + seal(SECRET + "-2", "own") + "'}}";
            output = outputOf(rollOutYaml("/db", next, "0s"), WENT_BACK);
            assertTrue(output.contains("no connection for the new credentials (SQL state 28000)"), output);
            assertEquals(SECRET + "-1", pool.getPassword());

            statement.execute("SET PASSWORD '" + SECRET + "-2'");
            outputOf(rollOutYaml("/db", next, "0s"), 0);
            assertEquals(SECRET + "-2", pool.getPassword());
            pool.getHikariPoolMXBean().softEvictConnections();
            pool.getConnection().close();
        }
        assertFalse(log.getAll().contains(SECRET));
    }
}
