package quorate;

import java.nio.ByteBuffer;
import java.nio.CharBuffer;
import java.nio.charset.CodingErrorAction;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import quorate.internal.google.protobuf.ByteString;

/** Converts the arguments of callers for the wire, and refuses those that the wire would change silently. */
final class Arguments {
    /** A longer time counts as this one, so that sums of times cannot overflow. */
    static final Duration FOREVER = Duration.ofDays(36_500);

    private Arguments() {}

    static ByteString utf8(String text) {
        for (int at = 0; at < text.length(); ) {
            int point = text.codePointAt(at);
            if (Character.getType(point) == Character.SURROGATE) {
                throw Failure.invalid(
                        "the text has half a surrogate pair at index " + at + ", which UTF-8 cannot encode");
            }
            at += Character.charCount(point);
        }
        return ByteString.copyFromUtf8(text);
    }

    /** Shortens a text for people to whole characters that fit into this many bytes of UTF-8. */
    static String cut(String text, int bytesMax) {
        var bytes = ByteBuffer.allocate(bytesMax);
        StandardCharsets.UTF_8
                .newEncoder()
                .onMalformedInput(CodingErrorAction.REPLACE)
                .encode(CharBuffer.wrap(text), bytes, true);
        return StandardCharsets.UTF_8.decode(bytes.flip()).toString();
    }

    /** The first key after all keys with this prefix. UTF-8 has no byte 0xff, so the last byte can always grow. */
    static ByteString endOf(ByteString prefix) {
        byte[] end = prefix.toByteArray();
        if (end.length > 0) {
            end[end.length - 1]++;
        }
        return ByteString.copyFrom(end);
    }

    /** Rounds up, because 0 has a meaning of its own in most fields. */
    static long millis(Duration time, String name) {
        if (time.isNegative()) {
            throw Failure.invalid(name + " is negative: " + time);
        }
        return (time.compareTo(FOREVER) > 0 ? FOREVER : time).plusNanos(999_999).toMillis();
    }

    static long positiveMillis(Duration time, String name) {
        return positive(millis(time, name), name);
    }

    static long positive(long number, String name) {
        if (number <= 0) {
            throw Failure.invalid(name + " must be greater than 0, but is " + number);
        }
        return number;
    }
}
