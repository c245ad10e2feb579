package quorate;

import java.util.ArrayDeque;
import java.util.Arrays;
import java.util.Collections;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Set;
import java.util.concurrent.CompletionException;
import java.util.function.Predicate;
import quorate.QuorateException.Happened;
import quorate.QuorateException.Kind;
import quorate.internal.google.protobuf.Any;
import quorate.internal.google.protobuf.InvalidProtocolBufferException;
import quorate.internal.grpc.Metadata;
import quorate.internal.grpc.Status;
import quorate.internal.v1.BatchError;
import quorate.internal.v1.ErrorDetail;

/**
 * An error inside the library. It becomes a {@link QuorateException} on the thread that receives it, so that the stack
 * trace shows the caller.
 */
record Failure(
        Nature nature,
        Kind kind,
        Reason reason,
        Happened happened,
        String message,
        long retryAfterMs,
        Throwable cause) {

    /** How the library reacts. */
    enum Nature {
        /** The member does not answer or cannot serve. Another member may. */
        MEMBER,
        /** The same member may accept the request soon. */
        PASSING,
        /** Only people can make this member usable: its certificate or version is wrong. */
        UNUSABLE,
        /** No retry helps. */
        FINAL
    }

    /** Carries a failure through a future. */
    static final class Thrown extends RuntimeException {
        private static final long serialVersionUID = 1;
        final transient Failure failure;
        final transient WriteId writeId;

        Thrown(Failure failure, WriteId writeId) {
            super(failure.message(), null, false, false);
            this.failure = failure;
            this.writeId = writeId;
        }
    }

    private static final Metadata.Key<byte[]> DETAILS =
            Metadata.Key.of("grpc-status-details-bin", Metadata.BINARY_BYTE_MARSHALLER);

    static final Failure CLOSED = local(Kind.GIVE_UP, null, "the client is closed");
    static final Failure INTERRUPTED = local(Kind.GIVE_UP, null, "the call was interrupted or cancelled");

    static Failure local(Kind kind, Reason reason, String message) {
        return new Failure(Nature.FINAL, kind, reason, Happened.NO, message, 0, null);
    }

    static Failure unanswered(String message) {
        return new Failure(Nature.MEMBER, Kind.RETRY, null, Happened.NO, message, 0, null);
    }

    static Failure unusable(Reason reason, String message, Throwable cause) {
        return new Failure(Nature.UNUSABLE, Kind.GIVE_UP, reason, Happened.NO, message, 0, cause);
    }

    static QuorateException invalid(String message) {
        return local(Kind.FIX_REQUEST, Reason.INVALID_ARGUMENT, message).exception();
    }

    /** The failure of a future. */
    static Failure of(Throwable error) {
        Throwable cause = unwrap(error);
        if (cause instanceof Thrown thrown) {
            return thrown.failure;
        }
        return new Failure(Nature.FINAL, Kind.GIVE_UP, null, Happened.UNKNOWN, "unexpected: " + cause, 0, cause);
    }

    /** Converts the end of a gRPC call. {@code sent} is false if the request cannot have reached the member. */
    static Failure of(Status status, Metadata trailers, String address, boolean sent) {
        ErrorDetail detail = detail(trailers);
        if (detail != null) {
            return of(detail, status.getDescription());
        }
        String message = address + ": " + describe(status);
        Happened happened = sent ? Happened.UNKNOWN : Happened.NO;
        return switch (status.getCode()) {
            case INVALID_ARGUMENT, OUT_OF_RANGE -> local(Kind.FIX_REQUEST, Reason.INVALID_ARGUMENT, message);
            case UNAUTHENTICATED -> local(Kind.FIX_REQUEST, Reason.UNAUTHENTICATED, message);
            case PERMISSION_DENIED -> local(Kind.FIX_REQUEST, Reason.PERMISSION_DENIED, message);
            case UNIMPLEMENTED -> local(Kind.GIVE_UP, Reason.UNIMPLEMENTED, message);
            default -> new Failure(Nature.MEMBER, Kind.RETRY, null, happened, message, 0, status.getCause());
        };
    }

    /** Converts the refusal of an item in a batch. */
    static Failure of(BatchError error, String address) {
        if (error.hasDetail()) {
            return of(error.getDetail(), error.getMessage());
        }
        Status status = Status.fromCodeValue(error.getCode()).withDescription(error.getMessage());
        return of(status, new Metadata(), address, true);
    }

    private static Failure of(ErrorDetail detail, String message) {
        String name = detail.getKind().name();
        Reason reason = Arrays.stream(Reason.values())
                .filter(each -> each.name().equals(name))
                .findAny()
                .orElse(null);
        Nature nature =
                switch (detail.getKind()) {
                    case NO_QUORUM, DEADLINE, SHUTTING_DOWN, MEMBER_FAILED -> Nature.MEMBER;
                    case OVERLOADED -> Nature.PASSING;
                    default -> Nature.FINAL;
                };
        Kind kind =
                switch (detail.getAction()) {
                    case RETRY -> Kind.RETRY;
                    case RETRY_SAME_ID -> Kind.RETRY_SAME_ID;
                    case FIX_REQUEST -> Kind.FIX_REQUEST;
                    case REACQUIRE -> Kind.REACQUIRE;
                    default -> nature == Nature.MEMBER || nature == Nature.PASSING ? Kind.RETRY : Kind.GIVE_UP;
                };
        Happened happened =
                switch (detail.getHappened()) {
                    case NO -> Happened.NO;
                    case YES -> Happened.YES;
                    default -> Happened.UNKNOWN;
                };
        return new Failure(nature, kind, reason, happened, message, detail.getRetryAfterMs(), null);
    }

    private static ErrorDetail detail(Metadata trailers) {
        byte[] bytes = trailers.get(DETAILS);
        if (bytes == null) {
            return null;
        }
        try {
            for (Any any : quorate.internal.google.rpc.Status.parseFrom(bytes).getDetailsList()) {
                // Any.unpack would load the descriptors of all messages.
                if (any.getTypeUrl().endsWith("/quorate.v1.ErrorDetail")) {
                    return ErrorDetail.parseFrom(any.getValue());
                }
            }
            return null;
        } catch (InvalidProtocolBufferException malformed) {
            return null;
        }
    }

    /** Transport errors keep the useful part in their causes. */
    private static String describe(Status status) {
        if (status.getCode() == Status.Code.DEADLINE_EXCEEDED) {
            return "no answer in time";
        }
        String first = status.isOk() ? "the member has ended the call" : status.getDescription();
        return withCauses(
                first == null
                        ? status.getCode().name()
                        : first.lines().findFirst().orElse(""),
                status.getCause());
    }

    static String withCauses(String first, Throwable error) {
        var text = new StringBuilder(first);
        for (Throwable cause = error; cause != null; cause = cause.getCause()) {
            if (cause.getMessage() != null && text.indexOf(cause.getMessage()) < 0) {
                text.append(": ").append(cause.getMessage());
            }
        }
        return text.toString();
    }

    /** Whether the test holds for the error, or for any cause or suppressed error in it. These may form a cycle. */
    static boolean anyIn(Throwable error, Predicate<Throwable> test) {
        Set<Throwable> seen = Collections.newSetFromMap(new IdentityHashMap<>());
        var open = new ArrayDeque<>(List.of(error));
        while (!open.isEmpty()) {
            Throwable next = open.remove();
            if (seen.add(next)) {
                Collections.addAll(open, next.getSuppressed());
                if (next.getCause() != null) {
                    open.add(next.getCause());
                }
            }
        }
        return seen.stream().anyMatch(test);
    }

    static Throwable unwrap(Throwable error) {
        return error instanceof CompletionException && error.getCause() != null ? error.getCause() : error;
    }

    /** The exception that the caller gets for the failure of a future. */
    static QuorateException exception(Throwable error) {
        return of(error).exceptionWith(unwrap(error) instanceof Thrown thrown ? thrown.writeId : null);
    }

    QuorateException exception() {
        return exceptionWith(null);
    }

    private QuorateException exceptionWith(WriteId id) {
        if (reason == Reason.LOCK_LOST) {
            return new LockLostException(this, id);
        }
        return reason == Reason.LOCK_BUSY ? new LockBusyException(this, id) : new QuorateException(this, id);
    }

    Thrown thrown() {
        return new Thrown(this, null);
    }

    /** Refused credentials can be temporary too, but the cluster has answered then. */
    boolean isOutage() {
        return isTemporary() && reason != Reason.UNAUTHENTICATED;
    }

    boolean isInterrupt() {
        return message != null && message.startsWith(INTERRUPTED.message);
    }

    boolean isTemporary() {
        return nature == Nature.MEMBER || nature == Nature.PASSING;
    }

    /** The same failure with another outcome. The kind never invites a plain retry of a write that may be applied. */
    Failure with(Happened outcome) {
        Kind next = kind;
        if (outcome == Happened.UNKNOWN && (kind == Kind.RETRY || kind == Kind.FIX_REQUEST)) {
            next = Kind.RETRY_SAME_ID;
        } else if (outcome == Happened.NO && kind == Kind.RETRY_SAME_ID) {
            next = Kind.RETRY;
        }
        return new Failure(nature, next, reason, outcome, message, retryAfterMs, cause);
    }

    Failure with(Nature other) {
        return new Failure(other, kind, reason, happened, message, retryAfterMs, cause);
    }

    Failure saying(String text) {
        return new Failure(nature, kind, reason, happened, text, retryAfterMs, cause);
    }

    /** The failure of an operation whose time is over. {@code last} is its last error, or null. */
    static Failure timedOut(long afterMs, Failure last) {
        String text = "gave up after " + afterMs + " ms";
        return last == null ? unanswered(text + " without an answer") : last.saying(text + ": " + last.message());
    }
}
