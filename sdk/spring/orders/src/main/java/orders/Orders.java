package orders;

import org.springframework.beans.factory.annotation.Value;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.http.HttpStatus;
import org.springframework.http.ResponseEntity;
import org.springframework.jdbc.core.simple.JdbcClient;
import org.springframework.web.bind.annotation.PathVariable;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RestController;
import org.springframework.web.client.RestClient;
import org.springframework.web.client.RestClientException;

/**
 * Stores orders in PostgreSQL. The database needs the table {@code orders (id bigint)}.
 *
 * <p>The starter changes the pool's account, reports the database's health, and drains at SIGTERM. See application.properties.
 */
@SpringBootApplication(proxyBeanMethods = false)
@RestController
public class Orders {
    private final JdbcClient database;
    private final RestClient ownService;

    Orders(JdbcClient database, RestClient.Builder http, @Value("${spring.application.name}") String service) {
        this.database = database;
        this.ownService = http.baseUrl("http://" + service).build();
    }

    public static void main(String[] arguments) {
        SpringApplication.run(Orders.class, arguments);
    }

    @PostMapping("/orders/{id}")
    void store(@PathVariable long id) {
        database.sql("INSERT INTO orders (id) VALUES (?)").param(id).update();
    }

    /** Sends the order to any healthy instance. The starter tries another one only if no connection has opened. */
    @PostMapping("/relay/{id}")
    ResponseEntity<Void> relay(@PathVariable long id) {
        try {
            return ownService
                    .post()
                    .uri("/orders/{id}", id)
                    .exchange((request, answer) ->
                            ResponseEntity.status(answer.getStatusCode()).build());
        } catch (RestClientException error) {
            return ResponseEntity.status(HttpStatus.BAD_GATEWAY).build();
        }
    }
}
