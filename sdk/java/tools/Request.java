import com.google.gson.JsonElement;
import com.google.gson.JsonObject;
import java.time.Duration;
import java.util.HexFormat;
import java.util.Locale;
import java.util.Optional;
import java.util.stream.Stream;

/** A request to the adapter, or an object inside one. */
record Request(JsonObject fields) {
    boolean has(String name) {
        return fields.has(name) && !fields.get(name).isJsonNull();
    }

    boolean isTrue(String name) {
        return has(name) && fields.get(name).getAsBoolean();
    }

    String text(String name) {
        return fields.get(name).getAsString();
    }

    Optional<String> optional(String name) {
        return has(name) ? Optional.of(text(name)) : Optional.empty();
    }

    long number(String name) {
        return Long.parseLong(text(name));
    }

    Optional<Duration> millis(String name) {
        return optional(name).map(Long::parseLong).map(Duration::ofMillis);
    }

    byte[] bytes(String name) {
        return HexFormat.of().parseHex(text(name));
    }

    <E extends Enum<E>> E constant(String name, Class<E> type) {
        return Enum.valueOf(type, text(name).toUpperCase(Locale.ROOT));
    }

    String[] texts(String name) {
        return elements(name).map(JsonElement::getAsString).toArray(String[]::new);
    }

    Stream<Request> objects(String name) {
        return elements(name).map(element -> new Request(element.getAsJsonObject()));
    }

    private Stream<JsonElement> elements(String name) {
        return has(name) ? fields.getAsJsonArray(name).asList().stream() : Stream.empty();
    }
}
