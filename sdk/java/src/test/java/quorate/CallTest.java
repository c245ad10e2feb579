package quorate;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.google.protobuf.Any;
import io.grpc.Context;
import io.grpc.Deadline;
import io.grpc.Server;
import io.grpc.Status;
import io.grpc.netty.shaded.io.grpc.netty.NettyServerBuilder;
import io.grpc.protobuf.StatusProto;
import io.grpc.stub.StreamObserver;
import java.io.IOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.util.List;
import java.util.Map;
import java.util.Queue;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.function.Executable;
import quorate.QuorateException.Happened;
import quorate.QuorateException.Kind;
import quorate.v1.AdminGrpc;
import quorate.v1.ElectionGrpc;
import quorate.v1.ErrorDetail;
import quorate.v1.KvGrpc;
import quorate.v1.ProclaimRequest;
import quorate.v1.ProclaimResponse;
import quorate.v1.PutRequest;
import quorate.v1.PutResponse;
import quorate.v1.StatusRequest;
import quorate.v1.StatusResponse;

@Timeout(120)
class CallTest {
    static final class Admin extends AdminGrpc.AdminImplBase {
        @Override
        public void status(StatusRequest request, StreamObserver<StatusResponse> answer) {
            answer.onNext(StatusResponse.newBuilder().setApiLevel(1).build());
            answer.onCompleted();
        }
    }

    /** A value that is too large for a batch. */
    private static final String ALONE = "v".repeat(Batcher.ITEM_BYTES_MAX);

    /** The answers of the member to the next writes. */
    private final Queue<Exception> answers = new ConcurrentLinkedQueue<>();

    private final BlockingQueue<Deadline> deadlines = new LinkedBlockingQueue<>();

    private Server server;
    private Quorate q;

    @BeforeEach
    void start() throws IOException {
        server = NettyServerBuilder.forAddress(new InetSocketAddress(InetAddress.getLoopbackAddress(), 0))
                .addService(new Admin())
                .addService(new KvGrpc.KvImplBase() {
                    @Override
                    public void put(PutRequest request, StreamObserver<PutResponse> answer) {
                        if (request.getKey().toStringUtf8().equals("/silent")) {
                            deadlines.add(Context.current().getDeadline());
                        } else {
                            answer.onError(answers.remove());
                        }
                    }
                })
                .addService(new ElectionGrpc.ElectionImplBase() {
                    @Override
                    public void proclaim(ProclaimRequest request, StreamObserver<ProclaimResponse> answer) {
                        answer.onError(answers.remove());
                    }
                })
                .build()
                .start();
        q = Quorate.builder(Map.of("QUORATE_ENDPOINTS", "127.0.0.1:" + server.getPort(), "QUORATE_TIMEOUT", "1m"))
                .connect();
    }

    @AfterEach
    void stop() {
        q.close();
        server.shutdownNow();
    }

    private QuorateException refused(ErrorDetail.Kind kind, Executable write) {
        var detail = ErrorDetail.newBuilder()
                .setKind(kind)
                .setHappened(ErrorDetail.Happened.NO)
                .setAction(ErrorDetail.Action.FIX_REQUEST);
        answers.add(StatusProto.toStatusException(com.google.rpc.Status.newBuilder()
                .setCode(Status.Code.FAILED_PRECONDITION.value())
                .setMessage("refused")
                .addDetails(Any.pack(detail.build()))
                .build()));
        return assertThrows(QuorateException.class, write);
    }

    private QuorateException refusedAfterALostAnswer(ErrorDetail.Kind kind, Executable write) {
        answers.add(Status.UNAVAILABLE.asException());
        return refused(kind, write);
    }

    @Test
    void withoutAWriteIdARefusalLeavesEarlierAttemptsUnknown() {
        Executable proclaim = () -> Call.idempotent(
                        q.core,
                        quorate.internal.v1.ElectionGrpc.getProclaimMethod(),
                        quorate.internal.v1.ProclaimRequest.getDefaultInstance())
                .await();
        assertEquals(
                Happened.UNKNOWN,
                refusedAfterALostAnswer(ErrorDetail.Kind.LOCK_LOST, proclaim).happened());
        assertEquals(Happened.NO, refused(ErrorDetail.Kind.LOCK_LOST, proclaim).happened());
    }

    @Test
    void onlyARefusalByTheStoreSettlesEarlierAttempts() {
        Put put = Put.of("/k", ALONE);
        for (var kind :
                List.of(ErrorDetail.Kind.DISK_SPACE, ErrorDetail.Kind.PERMISSION_DENIED, ErrorDetail.Kind.TOO_LARGE)) {
            assertEquals(Happened.NO, refused(kind, () -> q.put(put)).happened());
            QuorateException open = refusedAfterALostAnswer(kind, () -> q.put(put));
            assertEquals(Happened.UNKNOWN, open.happened());
            assertEquals(Kind.RETRY_SAME_ID, open.kind());
            Executable repeat = () -> q.put(put.repeat(open.writeId().orElseThrow()));
            assertEquals(Happened.UNKNOWN, refused(kind, repeat).happened());
            assertEquals(
                    Happened.NO, refused(ErrorDetail.Kind.PRECONDITION, repeat).happened());
        }
    }

    @Test
    void aWriteTellsTheMemberItsDeadline() throws InterruptedException {
        var put = q.putAsync(Put.of("/silent", ALONE));
        assertTrue(deadlines.take().timeRemaining(TimeUnit.SECONDS) < 60);
        put.cancel(false);
    }

    @Test
    void aSecondCloseWaitsForTheCleanUpOfTheFirst() {
        var cleanUp = new CompletableFuture<Void>();
        var begun = new CompletableFuture<Void>();
        q.core.adopt(() -> {
            q.core.track(cleanUp);
            begun.complete(null);
        });
        new Thread(q::close).start();
        begun.join();
        var second = new Thread(q::close);
        second.start();
        while (second.isAlive() && second.getState() == Thread.State.RUNNABLE) {
            Thread.onSpinWait();
        }
        boolean hasWaited = second.isAlive();
        cleanUp.complete(null);
        assertTrue(hasWaited);
    }
}
