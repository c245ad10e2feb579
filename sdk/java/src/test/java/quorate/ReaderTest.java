package quorate;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.List;
import java.util.concurrent.LinkedBlockingQueue;
import org.junit.jupiter.api.Test;
import quorate.internal.v1.Event;
import quorate.internal.v1.Header;
import quorate.internal.v1.ReadResponse;

/** The conformance suite has the cases with real rollouts. */
class ReaderTest extends WithMember {
    @Test
    void aNameHasOneTo128Bytes() {
        assertTrue(Owner.READER.endsWith("-" + ProcessHandle.current().pid()), Owner.READER);
        q.config("/named", "é".repeat(64), Fields::asMap).close();
        for (String name : List.of("", "é".repeat(65))) {
            assertThrows(QuorateException.class, () -> q.config("/named", name, Fields::asMap));
        }
    }

    @Test
    void aLateResponseBringsAnExpiredCandidateBack() throws InterruptedException {
        q.put("/late/size", "1");
        Config<Integer> config = q.config("/late", fields -> fields.integer("size"));
        var values = new LinkedBlockingQueue<Integer>();
        config.onChange(change -> values.add(change.value()));
        assertEquals(1, values.take());
        // This test plays the member.
        Reader reader = q.core.all(Reader.class).get(0);
        q.core.loop.run(reader::stop);

        respond(reader, offer(7, "2").setValidMs(LONG.toMillis()));
        assertEquals(2, values.take());
        assertTrue(config.isCandidate());
        respond(reader, offer(7, "2").clearChanges().setValidMs(1));
        assertEquals(1, values.take());
        assertFalse(config.isCandidate());
        respond(reader, offer(7, "2").clearChanges().setValidMs(LONG.toMillis()));
        assertEquals(2, values.take());

        respond(reader, offer(8, "s3cret").setValidMs(LONG.toMillis()));
        assertEquals(1, values.take());
        assertEquals(1, warnings("refused candidate"));
        assertEquals(0, warnings("s3cret"));
        assertTrue(config.invalid().isEmpty());
    }

    private static ReadResponse.Builder offer(long id, String size) {
        var change = Event.newBuilder();
        change.getKvBuilder().setKey(Arguments.utf8("/late/size")).setValue(Arguments.utf8(size));
        return ReadResponse.newBuilder()
                .setHeader(Header.getDefaultInstance())
                .setCandidateId(id)
                .addChanges(change);
    }

    private void respond(Reader reader, ReadResponse.Builder response) {
        q.core.loop.run(() -> reader.received(response.build()));
    }
}
