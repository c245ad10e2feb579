package quorate;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.List;
import java.util.Random;
import java.util.TreeMap;
import java.util.stream.IntStream;
import org.junit.jupiter.api.Test;
import quorate.internal.google.protobuf.ByteString;
import quorate.internal.v1.Event;

class SortedKeysTest {
    private static Event event(int number, Event.Kind kind, long revision) {
        var key = ByteString.copyFrom(new byte[] {(byte) (number >> 8), (byte) number});
        return Event.newBuilder()
                .setKind(kind)
                .setKv(quorate.internal.v1.KeyValue.newBuilder().setKey(key).setModRevision(revision))
                .build();
    }

    private static void assertBalanced(SortedKeys keys) {
        assertTrue(keys.height() <= 1.45 * Math.log(keys.size() + 2) / Math.log(2), "height " + keys.height());
    }

    @Test
    void changesActAsInASortedMapAndLeaveEarlierVersionsAlone() {
        var random = new Random(1);
        var model = new TreeMap<Integer, KeyValue>();
        SortedKeys keys = SortedKeys.EMPTY;
        for (int revision = 1; revision <= 3000; revision++) {
            int number = random.nextInt(300);
            Event event = event(number, random.nextBoolean() ? Event.Kind.PUT : Event.Kind.DELETE, revision);
            SortedKeys changed = keys.with(List.of(event));
            assertEquals(List.copyOf(model.values()), List.copyOf(keys));
            model.compute(number, (key, old) -> event.getKind() == Event.Kind.PUT ? new KeyValue(event.getKv()) : null);
            assertEquals(model.get(number), changed.get(event.getKv().getKey()));
            assertEquals(model.size(), changed.size());
            assertBalanced(changed);
            keys = changed;
        }
    }

    @Test
    void keysInFallingOrRisingOrderGiveTheSameBalancedTree() {
        List<Event> rising = IntStream.range(0, 1000)
                .mapToObj(number -> event(number, Event.Kind.PUT, 1))
                .toList();
        List<Event> falling = IntStream.range(0, 1000)
                .mapToObj(number -> rising.get(999 - number))
                .toList();
        for (var keys :
                List.of(SortedKeys.of(falling), SortedKeys.EMPTY.with(rising), SortedKeys.EMPTY.with(falling))) {
            assertEquals(
                    rising.stream().map(Event::getKv).toList(),
                    keys.stream().map(kv -> kv.wire).toList());
            assertBalanced(keys);
        }
        assertEquals(0, SortedKeys.of(List.of(event(1, Event.Kind.DELETE, 2))).size());
    }
}
