package quorate.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static quorate.spring.ConfigTest.pool;

import org.apache.commons.logging.LogFactory;
import org.junit.jupiter.api.Test;
import org.springframework.boot.autoconfigure.condition.ConditionalOnProperty;
import org.springframework.boot.test.context.SpringBootTest;
import org.springframework.context.ApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.context.annotation.Import;
import org.springframework.test.annotation.DirtiesContext;
import org.springframework.test.context.DynamicPropertyRegistry;
import org.springframework.test.context.DynamicPropertySource;
import quorate.spring.ConfigTest.App;
import quorate.spring.ConfigTest.Pool;

/** The static endpoint is malformed, so a read before the dynamic properties fails the start. */
@SpringBootTest(
        classes = DynamicPropertiesTest.Conditional.class,
        webEnvironment = SpringBootTest.WebEnvironment.NONE,
        properties = {
            "spring.config.import=quorate:/dynamic",
            "quorate.endpoints=127.0.0.1:no-port",
            "quorate.timeout=1m",
            "spring.main.banner-mode=off",
            "logging.level.root=warn"
        })
@DirtiesContext(classMode = DirtiesContext.ClassMode.AFTER_EACH_TEST_METHOD)
class DynamicPropertiesTest extends WithMember {
    @Configuration(proxyBeanMethods = false)
    @Import(App.class)
    static class Conditional {
        @Bean
        @ConditionalOnProperty("feature")
        String feature() {
            return "on";
        }
    }

    @DynamicPropertySource
    static void cluster(DynamicPropertyRegistry registry) {
        q.put("/dynamic", "{feature: true, pool.size: 2, logging.level.dynamic: debug}");
        registry.add("quorate.endpoints", member::endpoint);
    }

    @Test
    void theImportReadsTheMemberOfTheTest(ApplicationContext app) throws Exception {
        assertEquals(2, app.getBean(Pool.class).size());
        assertTrue(app.containsBean("feature"));
        assertTrue(LogFactory.getLog("dynamic").isDebugEnabled());
        q.put("/dynamic/pool/size", "3");
        await(3, () -> pool(app).size());
    }
}
