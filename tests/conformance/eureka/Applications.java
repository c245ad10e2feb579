package conformance;

import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.nio.charset.StandardCharsets;
import java.util.stream.Collectors;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.cloud.client.ServiceInstance;
import org.springframework.cloud.client.discovery.DiscoveryClient;
import org.springframework.cloud.client.loadbalancer.LoadBalanced;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.core.env.Environment;
import org.springframework.web.client.RestTemplate;
import org.springframework.web.servlet.function.RouterFunction;
import org.springframework.web.servlet.function.RouterFunctions;
import org.springframework.web.servlet.function.ServerResponse;

/** Two Spring applications in one JVM: `netflix` knows only Eureka's API, and `hashicorp` only Consul's. */
@EnableAutoConfiguration
public class Applications {
  @Bean
  @LoadBalanced
  RestTemplate balanced() {
    return new RestTemplate();
  }

  @Bean
  RouterFunction<ServerResponse> routes(Environment environment) {
    String name = environment.getRequiredProperty("spring.application.name");
    return RouterFunctions.route()
        .GET("/name", request -> ServerResponse.ok().body(name))
        .GET("/metrics", request -> ServerResponse.ok().build())
        .build();
  }

  public static void main(String[] arguments) throws IOException {
    PrintStream answers = System.out;
    // Spring logs to stdout.
    System.setOut(System.err);
    var commands = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
    try (var hashicorp = withConsul(arguments[0], arguments[2].split(":"));
        var netflix = withEureka(arguments[0], arguments[1])) {
      answers.println("ready");
      for (String line = commands.readLine(); line != null; line = commands.readLine()) {
        String[] words = line.split(" ");
        answers.println(answer(words[0].equals("netflix") ? netflix : hashicorp, words[1], words[2]));
      }
    }
    System.exit(0);
  }

  private static String answer(ConfigurableApplicationContext application, String verb, String service) {
    try {
      if (verb.equals("calls")) {
        return application.getBean(RestTemplate.class).getForObject("http://" + service + "/name", String.class);
      }
      return application.getBean(DiscoveryClient.class).getInstances(service).stream()
          .map(ServiceInstance::getInstanceId)
          .sorted()
          .collect(Collectors.joining(" "));
    } catch (RuntimeException error) {
      return error.toString().replace('\n', ' ');
    }
  }

  private static ConfigurableApplicationContext withEureka(String address, String urls) {
    return application("netflix", address, 8081)
        .properties(
            "spring.cloud.consul.enabled=false",
            "eureka.client.service-url.defaultZone=" + urls,
            "eureka.client.registry-fetch-interval-seconds=1",
            "eureka.client.heartbeat-executor-exponential-back-off-bound=2",
            "eureka.instance.hostname=" + address,
            "eureka.instance.ip-address=" + address,
            "eureka.instance.instance-id=" + address + ":netflix:8081",
            "eureka.instance.lease-renewal-interval-in-seconds=1",
            "eureka.instance.lease-expiration-duration-in-seconds=10")
        .run();
  }

  private static ConfigurableApplicationContext withConsul(String address, String[] consul) {
    return application("hashicorp", address, 8082)
        .properties(
            "eureka.client.enabled=false",
            "spring.cloud.consul.host=" + consul[0],
            "spring.cloud.consul.port=" + consul[1],
            "spring.cloud.consul.discovery.hostname=" + address,
            "spring.cloud.consul.discovery.query-passing=true",
            "spring.cloud.consul.discovery.health-check-path=/name",
            "spring.cloud.consul.discovery.health-check-interval=1s")
        .run();
  }

  private static SpringApplicationBuilder application(String name, String address, int port) {
    return new SpringApplicationBuilder(Applications.class)
        .properties(
            "spring.application.name=" + name,
            "server.address=" + address,
            "server.port=" + port,
            "spring.main.banner-mode=off",
            "logging.level.root=warn",
            // The balancer would keep each list for 35 s.
            "spring.cloud.loadbalancer.cache.enabled=false");
  }
}
