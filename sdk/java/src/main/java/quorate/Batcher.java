package quorate;

import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.RejectedExecutionException;
import java.util.function.BiConsumer;
import java.util.function.Function;
import quorate.Failure.Nature;
import quorate.QuorateException.Happened;
import quorate.internal.grpc.ClientCall;
import quorate.internal.grpc.Metadata;
import quorate.internal.grpc.MethodDescriptor;
import quorate.internal.grpc.Status;
import quorate.internal.v1.BatchAnswer;
import quorate.internal.v1.BatchAnswer.AnswerCase;
import quorate.internal.v1.BatchGrpc;
import quorate.internal.v1.BatchItem;
import quorate.internal.v1.BatchRequest;
import quorate.internal.v1.BatchResponse;
import quorate.internal.v1.KvGrpc;

/**
 * Sends the small gets, or the small writes, of one connection on a batch stream. An item costs both sides less than a
 * gRPC call. No call waits for others: a message has the items that are queued when it is sent.
 *
 * <p>A stream keeps its first credentials. It is retired when they change, or when a caller gives up, because the stream
 * may be stuck. A retired stream takes no new items, and ends with its last one. This object's lock also guards its
 * streams.
 */
final class Batcher {
    /** A larger request travels alone. */
    static final int ITEM_BYTES_MAX = 8 << 10;

    /** A message ends at this size. So it stays below 64 KiB, which a member accepts with any settings. */
    private static final int MESSAGE_BYTES = 48 << 10;

    /** How the request and the answer of a method appear in a batch. */
    record Form<Q, A>(
            MethodDescriptor<Q, A> method,
            BiConsumer<BatchItem.Builder, Q> pack,
            AnswerCase answerCase,
            Function<BatchAnswer, A> unpack) {}

    /** A range or a transaction travels alone, because its answer could delay all others. */
    private static final List<Form<?, ?>> FORMS = List.of(
            new Form<>(KvGrpc.getGetMethod(), BatchItem.Builder::setGet, AnswerCase.GET, BatchAnswer::getGet),
            new Form<>(KvGrpc.getPutMethod(), BatchItem.Builder::setPut, AnswerCase.PUT, BatchAnswer::getPut),
            new Form<>(
                    KvGrpc.getDeleteMethod(), BatchItem.Builder::setDelete, AnswerCase.DELETE, BatchAnswer::getDelete));

    private final Transport transport;
    private final Connection connection;
    private final boolean isForReads;

    /** Null until an item needs one. All other streams are retired. */
    private Stream current;

    private long lastTag;

    Batcher(Transport transport, Connection connection, boolean isForReads) {
        this.transport = transport;
        this.connection = connection;
        this.isForReads = isForReads;
    }

    /** Null for a method that has no items. */
    @SuppressWarnings("unchecked") // The method of a form has the form's types.
    static <Q, A> Form<Q, A> formOf(MethodDescriptor<Q, A> method) {
        for (Form<?, ?> form : FORMS) {
            if (form.method().equals(method)) {
                return (Form<Q, A>) form;
            }
        }
        return null;
    }

    /** The timeout of a read starts again whenever bytes arrive, because its answer may follow a large one. */
    <Q, A> Exchange<A> send(Form<Q, A> form, Q request, String token, long timeoutMs) {
        var wire = BatchItem.newBuilder().setTimeoutMs(timeoutMs);
        form.pack().accept(wire, request);
        Item<A> item;
        synchronized (this) {
            if (current == null || !current.token.equals(token)) {
                retire();
                current = new Stream(token);
            }
            item = new Item<>(current, form, ++lastTag);
            current.unanswered.put(item.tag, item);
            current.queue.add(wire.setTag(item.tag).build());
            // An open stream would keep a retired connection open.
            if (connection.isRetired()) {
                current = null;
            }
        }
        item.stream.wake();
        return item.within(transport, timeoutMs, () -> isForReads ? item.stream.traffic.heardAtMs : Loop.NEVER_MS);
    }

    /** Later items get a new stream. */
    synchronized void retire() {
        if (current != null) {
            current.retire();
        }
    }

    private final class Item<A> extends Exchange<A> {
        final Stream stream;
        final long tag;
        private final Form<?, A> form;

        Item(Stream stream, Form<?, A> form, long tag) {
            this.stream = stream;
            this.form = form;
            this.tag = tag;
        }

        void answer(BatchAnswer answer) {
            if (answer.getAnswerCase() == form.answerCase()) {
                complete(form.unpack().apply(answer));
            } else {
                fail(stream.failure(Status.INTERNAL.withDescription("the answer has the wrong type"), new Metadata()));
            }
        }

        void fail(Failure failure) {
            completeExceptionally(failure.thrown());
        }

        @Override
        void giveUp(String why) {
            synchronized (Batcher.this) {
                if (stream.unanswered.remove(tag) == null) {
                    return;
                }
                stream.retire();
            }
            fail(Failure.unanswered(connection.address + ": " + why).with(Happened.UNKNOWN));
        }
    }

    private final class Stream extends ClientCall.Listener<BatchResponse> {
        final String token;
        final Connection.Traffic traffic = connection.new Traffic();
        final Map<Long, Item<?>> unanswered = new HashMap<>();
        final List<BatchItem> queue = new ArrayList<>();
        private boolean isAwake;

        /** Only the transport's thread sends and cancels, because gRPC does not allow both at once. */
        private ClientCall<BatchRequest, BatchResponse> call;

        // Only the listener's methods use these.
        private boolean wasOpen;
        private boolean wasAccepted;

        Stream(String token) {
            this.token = token;
        }

        void retire() {
            synchronized (Batcher.this) {
                if (equals(current)) {
                    current = null;
                }
                if (unanswered.isEmpty()) {
                    wake();
                }
            }
        }

        void wake() {
            synchronized (Batcher.this) {
                if (isAwake) {
                    return;
                }
                isAwake = true;
            }
            try {
                transport.thread.execute(this::step);
            } catch (RejectedExecutionException closed) {
                // The client is closed, and has ended its calls.
            }
        }

        private void step() {
            List<BatchItem> items;
            boolean isOver;
            synchronized (Batcher.this) {
                isAwake = false;
                items = List.copyOf(queue);
                queue.clear();
                isOver = !equals(current) && unanswered.isEmpty();
            }
            if (!isOver) {
                send(items);
            } else if (call != null) {
                call.cancel("the stream has no items left", null);
            }
        }

        private void send(List<BatchItem> items) {
            if (call == null) {
                call = connection.newCall(BatchGrpc.getExecuteMethod(), traffic);
                call.start(this, Connection.headers(token));
                call.request(1);
            }
            for (int next = 0; next < items.size(); ) {
                var message = BatchRequest.newBuilder();
                for (int bytes = 0; next < items.size() && bytes < MESSAGE_BYTES; next++) {
                    message.addItems(items.get(next));
                    bytes += items.get(next).getSerializedSize();
                }
                call.sendMessage(message.build());
            }
        }

        @Override
        public void onHeaders(Metadata headers) {
            wasOpen = true;
        }

        @Override
        public void onMessage(BatchResponse message) {
            message.getAnswersList().forEach(this::deliver);
            call.request(1);
        }

        private void deliver(BatchAnswer answer) {
            Item<?> item;
            synchronized (Batcher.this) {
                item = unanswered.remove(answer.getTag());
                if (!equals(current)) {
                    retire();
                }
            }
            if (item == null) {
                return;
            }
            if (!answer.hasError()) {
                wasAccepted = true;
                item.answer(answer);
                return;
            }
            Failure failure = Failure.of(answer.getError(), connection.address);
            if (failure.reason() == Reason.UNAUTHENTICATED) {
                // The credentials were checked when the stream began. A new stream may be accepted.
                retire();
                failure = wasAccepted ? failure.with(Nature.PASSING) : failure;
            }
            item.fail(failure);
        }

        @Override
        public void onClose(Status status, Metadata trailers) {
            List<Item<?>> items;
            synchronized (Batcher.this) {
                items = List.copyOf(unanswered.values());
                unanswered.clear();
                retire();
            }
            Failure failure = failure(status, trailers);
            items.forEach(item -> item.fail(failure));
        }

        /** A refusal that ends an open stream is no answer to its items, which the member may have run. */
        Failure failure(Status status, Metadata trailers) {
            Failure failure = Failure.of(status, trailers, connection.address, traffic.sent);
            if (!wasOpen) {
                return failure;
            }
            return (failure.isTemporary() ? failure : failure.with(Nature.PASSING)).with(Happened.UNKNOWN);
        }
    }
}
