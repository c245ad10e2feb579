package quorate;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.Test;
import quorate.internal.v1.WatchResponse;

/** Covers the parts of {@link Fields} that the shared table cannot express. */
class FieldsTest {
    static Fields fields(String path, Map<String, String> keys) {
        var state = WatchResponse.newBuilder();
        keys.forEach((key, text) -> state.addEventsBuilder()
                .getKvBuilder()
                .setKey(Arguments.utf8(key))
                .setValue(Arguments.utf8(text)));
        return new Fields(path, Tree.of(state.build()), false, new Seals(null));
    }

    @Test
    void theFlatMapHasKeysWithoutFolders() {
        Map<String, String> keys = Map.of("/c", "{}", "/c/", "", "/c/a/b", "1", "/c/none", "");
        assertEquals(
                Map.of("", "{}", "a/b", "1", "none", ""), fields("/c", keys).asMap());
        assertEquals(Map.of("b", "1"), fields("/c", keys).map("").get("a").asMap());
        assertEquals(1, fields("/", keys).integer("c/a/b"));
    }

    @Test
    void aParserMayReadItsOwnDialectBesideKeys() {
        Fields fields = fields("/c", Map.of("/c", "{size: 1}", "/c/size", "2"));
        assertEquals("{size: 1}", fields.text(""));
        assertEquals(2, fields.integer("size"));
    }

    @Test
    void anEntryMayHaveASlashInItsName() {
        Fields fields = fields("/c", Map.of("/c/routes", "{\"/api\": [{\"port\": 80}]}"));
        assertEquals(80, fields.map("routes").get("/api").list("").get(0).integer("port"));
    }

    @Test
    void extremeValuesAreInvalid() {
        for (String text : List.of("2147483648", "1e-999999999", "9".repeat(1_000_000), "[".repeat(100_000))) {
            Fields fields = fields("/c", Map.of("/c", text));
            assertThrows(InvalidConfigException.class, () -> fields.integer(""));
            assertThrows(InvalidConfigException.class, () -> fields.duration(""));
            assertThrows(InvalidConfigException.class, () -> fields.list(""));
        }
    }
}
