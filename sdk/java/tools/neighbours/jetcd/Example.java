import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import java.nio.charset.StandardCharsets;
import quorate.Quorate;

/** Writes with this library, and reads with jetcd. */
public final class Example {
    public static void main(String[] arguments) {
        try (var q = Quorate.connect();
                var etcd = Client.builder()
                        .endpoints("http://" + System.getenv("QUORATE_ENDPOINTS"))
                        .build()) {
            q.put("/neighbour", "jetcd");
            var answer = etcd.getKVClient()
                    .get(ByteSequence.from("/neighbour", StandardCharsets.UTF_8))
                    .join();
            System.out.println(answer.getKvs().get(0).getValue().toString(StandardCharsets.UTF_8));
        }
        // The threads of jetcd would keep the JVM alive.
        System.exit(0);
    }
}
