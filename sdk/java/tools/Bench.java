import com.google.protobuf.ByteString;
import io.grpc.Grpc;
import io.grpc.InsecureChannelCredentials;
import io.grpc.ManagedChannel;
import io.grpc.Server;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import quorate.Guard;
import quorate.Quorate;
import quorate.TestMember;
import quorate.v1.KvGrpc;
import quorate.v1.PutRequest;

/** Compares a put through the library with one through the bare stub, and counts the streams of 1 000 locks. */
public final class Bench {
    private static final int WARM_UP_PUTS = 3000;
    private static final int PUTS = 3000;
    private static final int LOCKS = 1000;
    private static final double RATIO_MAX = 1.3;

    private Bench() {}

    public static void main(String[] arguments) throws Exception {
        try (var member = TestMember.start()) {
            ManagedChannel channel = Grpc.newChannelBuilder(member.endpoint(), InsecureChannelCredentials.create())
                    .directExecutor()
                    .build();
            try {
                puts(member, channel);
                locks(member, channel);
            } finally {
                channel.shutdownNow();
            }
        }
    }

    private static void puts(TestMember member, ManagedChannel channel) {
        var stub = KvGrpc.newBlockingStub(channel);
        byte[] value = new byte[100];
        try (Quorate q = member.connect()) {
            List<Runnable> ways = List.of(
                    () -> stub.put(PutRequest.newBuilder()
                            .setKey(ByteString.copyFromUtf8("/bench"))
                            .setValue(ByteString.copyFrom(value))
                            .build()),
                    () -> q.put("/bench", value));
            long[][] nanos = new long[2][PUTS];
            for (int round = -WARM_UP_PUTS; round < PUTS; round++) {
                for (int turn = 0; turn < 2; turn++) {
                    // Each way goes first in every second round.
                    int way = (round + turn) & 1;
                    long start = System.nanoTime();
                    ways.get(way).run();
                    nanos[way][Math.max(round, 0)] = System.nanoTime() - start;
                }
            }
            double bare = medianMicros(nanos[0]);
            double library = medianMicros(nanos[1]);
            System.out.printf(
                    "put, median of %d: bare stub %.0f us, library %.0f us, ratio %.2f (goal: at most %.1f)%n",
                    PUTS, bare, library, library / bare, RATIO_MAX);
        }
    }

    private static double medianMicros(long[] nanos) {
        Arrays.sort(nanos);
        return nanos[nanos.length / 2] / 1000.0;
    }

    private static void locks(TestMember member, ManagedChannel channel) throws Exception {
        var relay = new Relay(channel);
        Server server = relay.start();
        try (Quorate q =
                member.builder().endpoints("127.0.0.1:" + server.getPort()).connect()) {
            List<Guard> guards = new ArrayList<>();
            for (int lock = 0; lock < LOCKS; lock++) {
                guards.add(q.lock("bench-" + lock).ttl(Duration.ofSeconds(10)).acquire());
            }
            List<Integer> streams = relay.awaitRenewals(LOCKS);
            long held = guards.stream().filter(Guard::isHeld).count();
            System.out.printf("%d locks held; leases renewed on each stream: %s%n", held, streams);
            guards.forEach(Guard::close);
            if (held != LOCKS || streams.size() != 1) {
                throw new IllegalStateException("expected " + LOCKS + " held locks on one stream");
            }
        } finally {
            server.shutdownNow();
        }
    }
}
