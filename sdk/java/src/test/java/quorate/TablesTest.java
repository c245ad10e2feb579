package quorate;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.google.gson.Gson;
import com.google.gson.GsonBuilder;
import com.google.gson.JsonElement;
import com.google.gson.JsonObject;
import com.google.gson.JsonParser;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.function.Consumer;
import java.util.stream.IntStream;
import java.util.stream.Stream;
import org.junit.jupiter.api.DynamicTest;
import org.junit.jupiter.api.TestFactory;

/** Runs the cases that all libraries share. */
class TablesTest {
    private static final Gson GSON = new GsonBuilder().serializeNulls().create();

    private static Stream<DynamicTest> cases(String file, Consumer<JsonObject> check) throws IOException {
        String text = Files.readString(Path.of("../conformance/tables", file));
        return JsonParser.parseString(text).getAsJsonArray().asList().stream()
                .map(JsonElement::getAsJsonObject)
                .filter(each ->
                        !(each.has("except") && each.getAsJsonObject("except").has("java")))
                .map(each -> DynamicTest.dynamicTest(text(each, "name"), () -> check.accept(each)));
    }

    private static String text(JsonObject object, String name) {
        return object.get(name).getAsString();
    }

    @TestFactory
    Stream<DynamicTest> decoding() throws IOException {
        return cases("decoding.json", each -> {
            Map<String, String> keys = new HashMap<>();
            each.getAsJsonObject("tree").asMap().forEach((key, value) -> keys.put(key, value.getAsString()));
            Fields fields = FieldsTest.fields("/c", keys);
            String type = text(each, "type");
            if (each.has("invalid")) {
                String message = assertThrows(InvalidConfigException.class, () -> decode(type, fields))
                        .getMessage();
                assertTrue(message.contains(text(each, "invalid")) && !message.contains("secret"), message);
            } else {
                assertEquals(each.get("value"), GSON.toJsonTree(decode(type, fields)));
            }
        });
    }

    private static Object decode(String type, Fields fields) {
        return type.equals("names")
                ? Map.of("max_size", fields.integer("max_size", 7), "minSize", fields.integer("minSize", 7))
                : Collections.singletonMap("v", field(type, fields));
    }

    private static Object field(String type, Fields fields) {
        return switch (type) {
            case "string" -> fields.text("v");
            case "integer" -> fields.integer("v");
            case "float" -> fields.decimal("v");
            case "boolean" -> fields.flag("v");
            case "default_string" -> fields.text("v", "d");
            case "default_integer" -> fields.integer("v", 7);
            case "default_boolean" -> fields.flag("v", true);
            case "optional_string" -> fields.text("v", null);
            case "optional_integer" -> fields.has("v") ? fields.integer("v") : null;
            case "long" -> Long.toString(fields.number("v"));
            case "duration" -> fields.duration("v").toMillis();
            case "integer_list" ->
                fields.list("v").stream().map(item -> item.integer("")).toList();
            case "string_list" ->
                fields.list("v").stream().map(item -> item.text("")).toList();
            case "integer_map" -> {
                Map<String, Integer> all = new HashMap<>();
                fields.map("v").forEach((name, entry) -> {
                    if (entry.has("")) {
                        all.put(name, entry.integer(""));
                    }
                });
                yield all;
            }
            case "nested" -> Map.of("size", fields.integer("v/size"), "idle", fields.integer("v/idle", 7));
            case "optional_nested" -> fields.has("v") || !fields.map("v").isEmpty() ? field("nested", fields) : null;
            default -> throw new AssertionError("unknown type " + type);
        };
    }

    @TestFactory
    Stream<DynamicTest> breaker() throws IOException {
        return cases("breaker.json", each -> {
            var calls = new Calls();
            each.getAsJsonArray("steps").forEach(step -> calls.run(step.getAsJsonObject()));
        });
    }

    private static final class Calls {
        private long nowMs = 1_000_000;
        private final Breaker breaker = new Breaker();
        private final Balancer balancer = new Balancer("orders", "", () -> nowMs);
        private final Map<String, Breaker.Role> open = new HashMap<>();

        Calls() {
            balancer.replace(List.of(Instance.of("orders", "a", "127.0.0.1", 8080)));
        }

        void run(JsonObject step) {
            IntStream times =
                    IntStream.range(0, step.has("times") ? step.get("times").getAsInt() : 1);
            switch (text(step, "do")) {
                case "wait" -> nowMs += step.get("ms").getAsLong();
                case "begin" -> open.put(text(step, "call"), breaker.begin(nowMs));
                case "end" -> end(open.remove(text(step, "call")), text(step, "outcome"));
                case "calls" ->
                    times.forEach(round -> step.getAsJsonArray("outcomes")
                            .forEach(outcome -> end(breaker.begin(nowMs), outcome.getAsString())));
                case "admits" -> assertEquals(step.get("expect").getAsBoolean(), breaker.admits(nowMs));
                case "earn" -> times.forEach(round -> balancer.route(false).answered(false));
                case "retries" ->
                    assertEquals(
                            step.get("granted").getAsLong(),
                            times.filter(round -> balancer.spendRetry()).count());
                default -> throw new AssertionError("unknown step " + step);
            }
        }

        private void end(Breaker.Role role, String outcome) {
            switch (outcome) {
                case "succeeded" -> breaker.succeeded(nowMs, role);
                case "failed", "refused" -> breaker.failed(nowMs, role, outcome.equals("refused"));
                case "dropped" -> breaker.dropped(nowMs, role);
                default -> throw new AssertionError("unknown outcome " + outcome);
            }
        }
    }
}
