import com.google.protobuf.Empty;
import io.grpc.CallOptions;
import io.grpc.Grpc;
import io.grpc.InsecureChannelCredentials;
import io.grpc.MethodDescriptor;
import io.grpc.NameResolverRegistry;
import io.grpc.protobuf.ProtoUtils;
import io.grpc.stub.ClientCalls;
import java.net.URI;
import quorate.Instance;
import quorate.Quorate;

/** Registers the member as a service, and calls it by name with the application's old gRPC and protobuf. */
public final class Example {
    public static void main(String[] arguments) {
        URI member = URI.create("//" + System.getenv("QUORATE_ENDPOINTS"));
        var any = ProtoUtils.marshaller(Empty.getDefaultInstance());
        var status = MethodDescriptor.newBuilder(any, any)
                .setType(MethodDescriptor.MethodType.UNARY)
                .setFullMethodName("quorate.v1.Admin/Status")
                .build();
        try (var q = Quorate.connect()) {
            q.register(Instance.of("members", "a", member.getHost(), member.getPort()));
            NameResolverRegistry.getDefaultRegistry().register(q.nameResolver());
            var channel = Grpc.newChannelBuilder("quorate:///members", InsecureChannelCredentials.create())
                    .build();
            ClientCalls.blockingUnaryCall(channel, status, CallOptions.DEFAULT, Empty.getDefaultInstance());
            channel.shutdownNow();
            System.out.println("grpc");
        }
    }
}
