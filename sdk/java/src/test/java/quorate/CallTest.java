package quorate;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import com.google.protobuf.Any;
import io.grpc.Server;
import io.grpc.Status;
import io.grpc.netty.shaded.io.grpc.netty.NettyServerBuilder;
import io.grpc.protobuf.StatusProto;
import io.grpc.stub.StreamObserver;
import java.io.IOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.util.Map;
import java.util.concurrent.atomic.AtomicBoolean;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import quorate.QuorateException.Happened;
import quorate.v1.AdminGrpc;
import quorate.v1.ElectionGrpc;
import quorate.v1.ErrorDetail;
import quorate.v1.ProclaimRequest;
import quorate.v1.ProclaimResponse;
import quorate.v1.StatusRequest;
import quorate.v1.StatusResponse;

@Timeout(120)
class CallTest {
    private static final class Admin extends AdminGrpc.AdminImplBase {
        @Override
        public void status(StatusRequest request, StreamObserver<StatusResponse> answer) {
            answer.onNext(StatusResponse.newBuilder().setApiLevel(1).build());
            answer.onCompleted();
        }
    }

    /** Leaves the outcome of the first request open, and refuses all later ones. */
    private static final class Refusing extends ElectionGrpc.ElectionImplBase {
        private final AtomicBoolean isFirst = new AtomicBoolean(true);

        @Override
        public void proclaim(ProclaimRequest request, StreamObserver<ProclaimResponse> answer) {
            var detail =
                    ErrorDetail.newBuilder().setKind(ErrorDetail.Kind.LOCK_LOST).setHappened(ErrorDetail.Happened.NO);
            var refusal = com.google.rpc.Status.newBuilder()
                    .setCode(Status.Code.FAILED_PRECONDITION.value())
                    .setMessage("lost")
                    .addDetails(Any.pack(detail.build()));
            answer.onError(
                    isFirst.getAndSet(false)
                            ? Status.UNAVAILABLE.asException()
                            : StatusProto.toStatusException(refusal.build()));
        }
    }

    @Test
    void withoutAWriteIdARefusalLeavesEarlierAttemptsUnknown() throws IOException {
        Server server = NettyServerBuilder.forAddress(new InetSocketAddress(InetAddress.getLoopbackAddress(), 0))
                .addService(new Admin())
                .addService(new Refusing())
                .build()
                .start();
        var variables = Map.of("QUORATE_ENDPOINTS", "127.0.0.1:" + server.getPort(), "QUORATE_TIMEOUT", "1m");
        try (Quorate q = Quorate.builder(variables).connect()) {
            for (Happened expected : new Happened[] {Happened.UNKNOWN, Happened.NO}) {
                var call =
                        Call.idempotent(q.core, ElectionGrpc.getProclaimMethod(), ProclaimRequest.getDefaultInstance());
                assertEquals(
                        expected,
                        assertThrows(LockLostException.class, call::await).happened());
            }
        } finally {
            server.shutdownNow();
        }
    }
}
