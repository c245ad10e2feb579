package quorate;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.Map;
import java.util.Set;
import org.junit.jupiter.api.Test;

class FieldsTest extends WithMember {
    @Test
    void foldersNullsAndBooleans() {
        Map.of("", "", "a", "Yes", "b", "0", "none", "").forEach((name, text) -> q.put("/fields/" + name, text));
        try (Config<Fields> config = q.config("/fields", all -> all)) {
            Fields fields = config.get();
            assertEquals(Set.of("a", "b", "none"), fields.asMap().keySet());
            assertTrue(fields.flag("a"));
            assertFalse(fields.flag("b"));
            assertEquals(3, fields.integer("none", 3));
            assertEquals("", fields.text("none", "default"));
            assertNull(fields.text("none", null));
        }
    }
}
