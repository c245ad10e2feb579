import java.util.Collection;
import java.util.HashMap;
import java.util.HexFormat;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Optional;
import quorate.Changes;
import quorate.KeyValue;
import quorate.Leader;
import quorate.QuorateException;

/** An answer or an event of the adapter. */
final class Json {
    final Map<String, Object> fields = new HashMap<>();

    static Json of(String name, Object value) {
        return new Json().with(name, value);
    }

    Json with(String name, Object value) {
        fields.put(name, value);
        return this;
    }

    /** Numbers of 64 bits are strings in the protocol. */
    Json withLong(String name, long value) {
        return with(name, Long.toString(value));
    }

    private Json withValue(byte[] value) {
        return with("value", HexFormat.of().formatHex(value));
    }

    static String name(Enum<?> constant) {
        return constant.name().toLowerCase(Locale.ROOT);
    }

    static Json error(Throwable thrown) {
        Json error = of("message", thrown.toString());
        if (thrown instanceof QuorateException known) {
            error.with("kind", name(known.kind()))
                    .with("reason", known.reason().map(Enum::name).orElse(null))
                    .with("happened", name(known.happened()));
        }
        return of("error", error.fields);
    }

    static Map<String, Object> kv(Optional<KeyValue> found) {
        return found.map(kv -> of("key", kv.key())
                        .withValue(kv.value())
                        .withLong("create_revision", kv.createRevision())
                        .withLong("mod_revision", kv.modRevision())
                        .withLong("version", kv.version())
                        .withLong("lease_id", kv.leaseId())
                        .fields)
                .orElse(null);
    }

    static List<Map<String, Object>> kvs(Collection<KeyValue> all) {
        return all.stream().map(Optional::of).map(Json::kv).toList();
    }

    static Json leader(Optional<Leader> found) {
        return of(
                "leader",
                found.map(leader -> new Json().withLong("term", leader.term()).withValue(leader.value()).fields)
                        .orElse(null));
    }

    static Json changes(Changes transaction) {
        var changes = transaction.changes().stream()
                .map(change -> of("kind", change.isDelete() ? "delete" : "put")
                        .with("key", change.kv().key())
                        .withValue(change.kv().value())
                        .fields)
                .toList();
        return of("event", "changes")
                .withLong("revision", transaction.revision())
                .with("changes", changes);
    }
}
