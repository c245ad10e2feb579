package conformance;

import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.cloud.netflix.eureka.server.EnableEurekaServer;

/** Eureka's server without peers. The arguments are properties, such as {@code --server.port=8761}. */
@EnableAutoConfiguration
@EnableEurekaServer
public class Registry {
  public static void main(String[] arguments) {
    new SpringApplicationBuilder(Registry.class)
        .properties(
            "server.address=127.0.0.1",
            "spring.main.banner-mode=off",
            "logging.level.root=error",
            "eureka.client.register-with-eureka=false",
            "eureka.client.fetch-registry=false",
            // By default, the server would send each write to a peer at localhost:8761. It skips its own URL.
            "eureka.server.my-url=http://${server.address}:${server.port:8080}/eureka/",
            "eureka.client.service-url.defaultZone=${eureka.server.my-url}")
        .run(arguments);
  }
}
