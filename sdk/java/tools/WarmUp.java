import io.grpc.Server;
import io.grpc.netty.shaded.io.grpc.netty.NettyServerBuilder;
import io.grpc.stub.StreamObserver;
import java.io.ByteArrayInputStream;
import java.io.File;
import java.io.OutputStream;
import java.io.PrintStream;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.nio.charset.StandardCharsets;
import java.util.Collections;
import java.util.Map;
import java.util.jar.JarEntry;
import java.util.jar.JarFile;
import quorate.Quorate;
import quorate.v1.AdminGrpc;
import quorate.v1.StatusRequest;
import quorate.v1.StatusResponse;

/** Loads the classes that a client needs, for the Makefile's class-data archive. It needs no member. */
public final class WarmUp extends AdminGrpc.AdminImplBase {
    public static void main(String[] arguments) throws Exception {
        Server server = NettyServerBuilder.forAddress(new InetSocketAddress(InetAddress.getLoopbackAddress(), 0))
                .addService(new WarmUp())
                .build()
                .start();
        Quorate.builder(Map.of("QUORATE_ENDPOINTS", "127.0.0.1:" + server.getPort(), "QUORATE_TIMEOUT", "1m"))
                .connect()
                .close();
        server.shutdownNow();

        System.setIn(
                new ByteArrayInputStream("{\"id\":1,\"op\":\"cancel\",\"call\":1}".getBytes(StandardCharsets.UTF_8)));
        System.setOut(new PrintStream(OutputStream.nullOutputStream(), false, StandardCharsets.UTF_8));
        Adapter.main(arguments);

        for (String path : System.getProperty("java.class.path").split(File.pathSeparator, -1)) {
            if (path.matches(".*/(wire|classes)\\.jar")) {
                load(path);
            }
        }
    }

    private static void load(String path) throws Exception {
        try (var jar = new JarFile(path)) {
            for (JarEntry entry : Collections.list(jar.entries())) {
                if (entry.getName().matches("(quorate/(internal/(v1|google/protobuf)/)?)?[^/]+\\.class")) {
                    Class.forName(
                            entry.getName().replace(".class", "").replace('/', '.'),
                            false,
                            WarmUp.class.getClassLoader());
                }
            }
        }
    }

    @Override
    public void status(StatusRequest request, StreamObserver<StatusResponse> answer) {
        answer.onNext(StatusResponse.newBuilder().setApiLevel(1).build());
        answer.onCompleted();
    }
}
