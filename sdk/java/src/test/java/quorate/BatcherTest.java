package quorate;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.grpc.Server;
import io.grpc.Status;
import io.grpc.netty.shaded.io.grpc.netty.NettyServerBuilder;
import io.grpc.stub.StreamObserver;
import java.io.IOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.util.ArrayList;
import java.util.Map;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.stream.IntStream;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import quorate.QuorateException.Happened;
import quorate.internal.v1.KvGrpc;
import quorate.internal.v1.PutRequest;
import quorate.v1.BatchAnswer;
import quorate.v1.BatchError;
import quorate.v1.BatchGrpc;
import quorate.v1.BatchItem;
import quorate.v1.BatchRequest;
import quorate.v1.BatchResponse;
import quorate.v1.ErrorDetail;
import quorate.v1.GetResponse;
import quorate.v1.PutResponse;

@Timeout(120)
class BatcherTest {
    /** The member's side of one stream. */
    private static final class Served implements StreamObserver<BatchRequest> {
        final BlockingQueue<BatchItem> items = new LinkedBlockingQueue<>();
        final CompletableFuture<Void> ended = new CompletableFuture<>();
        final StreamObserver<BatchResponse> answers;

        Served(StreamObserver<BatchResponse> answers) {
            this.answers = answers;
        }

        void answer(BatchItem item, BatchAnswer.Builder answer) {
            answers.onNext(BatchResponse.newBuilder()
                    .addAnswers(answer.setTag(item.getTag()))
                    .build());
        }

        void accept() throws InterruptedException {
            answer(items.take(), BatchAnswer.newBuilder().setPut(PutResponse.getDefaultInstance()));
        }

        void refuse(ErrorDetail.Kind kind) throws InterruptedException {
            var detail = ErrorDetail.newBuilder().setKind(kind).setHappened(ErrorDetail.Happened.NO);
            answer(
                    items.take(),
                    BatchAnswer.newBuilder().setError(BatchError.newBuilder().setDetail(detail)));
        }

        @Override
        public void onNext(BatchRequest message) {
            items.addAll(message.getItemsList());
        }

        @Override
        public void onError(Throwable error) {
            ended.complete(null);
        }

        @Override
        public void onCompleted() {
            ended.complete(null);
        }
    }

    private final BlockingQueue<Served> streams = new LinkedBlockingQueue<>();
    private Server server;
    private Quorate q;

    @BeforeEach
    void start() throws IOException {
        server = NettyServerBuilder.forAddress(new InetSocketAddress(InetAddress.getLoopbackAddress(), 0))
                .maxInboundMessageSize(64 << 10)
                .addService(new CallTest.Admin())
                .addService(new BatchGrpc.BatchImplBase() {
                    @Override
                    public StreamObserver<BatchRequest> execute(StreamObserver<BatchResponse> answers) {
                        var served = new Served(answers);
                        streams.add(served);
                        return served;
                    }
                })
                .build()
                .start();
        q = Quorate.builder(Map.of("QUORATE_ENDPOINTS", "127.0.0.1:" + server.getPort(), "QUORATE_TIMEOUT", "5m"))
                .connect();
    }

    @AfterEach
    void stop() {
        q.close();
        server.shutdownNow();
    }

    private CompletableFuture<?> put() {
        return q.putAsync(Put.of("/k", ""));
    }

    /** Returns a stream that has answered a put. */
    private Served open() throws InterruptedException {
        var put = put();
        Served served = streams.take();
        served.accept();
        put.join();
        return served;
    }

    private static QuorateException failureOf(CompletableFuture<?> call) {
        return assertInstanceOf(
                QuorateException.class,
                assertThrows(CompletionException.class, call::join).getCause());
    }

    @Test
    void concurrentCallsShareAStreamAndGetTheirOwnAnswers() throws InterruptedException {
        // With the thread held back, all items are queued together, and do not fit into one message.
        var queued = new CompletableFuture<Void>();
        q.core.transport.thread.execute(queued::join);
        String folder = "/" + "f".repeat(2000) + "/";
        var gets = IntStream.range(0, 100).mapToObj(n -> q.getAsync(folder + n)).toList();
        queued.complete(null);
        Served served = streams.take();
        var items = new ArrayList<BatchItem>();
        while (items.size() < gets.size()) {
            items.add(0, served.items.take());
        }
        for (BatchItem item : items) {
            assertTrue(item.getTimeoutMs() > 0);
            var kv = quorate.v1.KeyValue.newBuilder().setKey(item.getGet().getKey());
            served.answer(
                    item,
                    BatchAnswer.newBuilder().setGet(GetResponse.newBuilder().setKv(kv)));
        }
        for (int n = 0; n < gets.size(); n++) {
            assertEquals(folder + n, gets.get(n).join().orElseThrow().key());
        }
        assertTrue(streams.isEmpty());
    }

    @Test
    void aWriteSharesNoStreamWithGets() throws InterruptedException {
        var get = q.getAsync("/k");
        assertTrue(streams.take().items.take().hasGet());
        open();
        get.cancel(false);
    }

    @Test
    void aCallerThatGivesUpRetiresTheStreamButFailsNoOtherCall() throws InterruptedException {
        var waiting = put();
        Served old = streams.take();
        put().cancel(false);
        open();
        assertFalse(old.ended.isDone());
        old.accept();
        waiting.join();
        old.ended.join();
    }

    @Test
    void aRetiredConnectionAnswersItsItemsAndThenEnds() throws InterruptedException {
        Served served = open();
        var waiting = put();
        Connection connection = q.core.endpoints.pick();
        BatchItem item = served.items.take();
        connection.retire();
        served.items.add(item);
        served.accept();
        waiting.join();
        served.ended.join();
    }

    @Test
    void aRefusalThatEndsAnOpenStreamLeavesTheOutcomeUnknown() throws InterruptedException {
        var refused = put();
        streams.take().answers.onError(Status.PERMISSION_DENIED.asException());
        assertEquals(Happened.NO, failureOf(refused).happened());

        Served served = open();
        var cutOff = put();
        BatchItem first = served.items.take();
        served.answers.onError(Status.PERMISSION_DENIED.asException());
        Served next = streams.take();
        BatchItem second = next.items.take();
        assertEquals(first.getPut().getId(), second.getPut().getId());
        next.items.add(second);
        next.refuse(ErrorDetail.Kind.PERMISSION_DENIED);
        assertEquals(Happened.UNKNOWN, failureOf(cutOff).happened());
    }

    @Test
    void credentialsThatAStreamNoLongerAcceptsAreTriedOnceOnANewOne() throws InterruptedException {
        Served old = open();
        var put = put();
        old.refuse(ErrorDetail.Kind.UNAUTHENTICATED);
        streams.take().refuse(ErrorDetail.Kind.UNAUTHENTICATED);
        assertEquals(Reason.UNAUTHENTICATED, failureOf(put).reason().orElseThrow());
        old.ended.join();
    }

    @Test
    void anotherTokenGetsANewStream() throws InterruptedException {
        Served old = open();
        var sent = q.core.endpoints
                .pick()
                .send(KvGrpc.getPutMethod(), PutRequest.getDefaultInstance(), true, "other", Trace.NONE, 60_000);
        streams.take().accept();
        sent.join();
        old.ended.join();
    }
}
