import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.KeyValue;
import io.etcd.jetcd.Watch;
import io.etcd.jetcd.kv.GetResponse;
import io.etcd.jetcd.options.GetOption;
import io.etcd.jetcd.options.PutOption;
import io.etcd.jetcd.options.WatchOption;
import io.etcd.jetcd.support.CloseableClient;
import io.etcd.jetcd.support.Observers;
import io.etcd.jetcd.watch.WatchEvent;
import io.etcd.jetcd.watch.WatchResponse;
import java.nio.charset.StandardCharsets;
import java.util.Arrays;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.Consumer;

/** jetcd on etcd. It has no cache, so a range and a watch fill a map. */
final class JetcdClient implements Driver.Client {
    /** The defaults of Quorate's library, in seconds. */
    private static final long LOCK_TTL = 10;

    private static final long INSTANCE_TTL = 15;

    private record Session(long lease, CloseableClient renewal) {}

    private final Client etcd;
    private final Map<Integer, Session> callers = new HashMap<>();

    JetcdClient(String endpoints) {
        String[] urls = Arrays.stream(endpoints.split(",", -1))
                .map(endpoint -> "http://" + endpoint)
                .toArray(String[]::new);
        etcd = Client.builder().endpoints(urls).build();
    }

    private static ByteSequence bytes(String text) {
        return ByteSequence.from(text, StandardCharsets.UTF_8);
    }

    private Session session(long ttl) {
        long lease = etcd.getLeaseClient().grant(ttl).join().getID();
        return new Session(lease, etcd.getLeaseClient().keepAlive(lease, Observers.observer(answer -> {})));
    }

    private void end(Session session) {
        session.renewal().close();
        etcd.getLeaseClient().revoke(session.lease()).join();
    }

    @Override
    public void put(String key, byte[] value) {
        etcd.getKVClient().put(bytes(key), ByteSequence.from(value)).join();
    }

    @Override
    public byte[] get(String key) {
        return etcd.getKVClient()
                .get(bytes(key))
                .join()
                .getKvs()
                .get(0)
                .getValue()
                .getBytes();
    }

    @Override
    public Driver.Action locker(int caller, String name) {
        long lease =
                callers.computeIfAbsent(caller, unused -> session(LOCK_TTL)).lease();
        return () -> {
            ByteSequence key =
                    etcd.getLockClient().lock(bytes(name), lease).join().getKey();
            etcd.getLockClient().unlock(key).join();
        };
    }

    @Override
    public Driver.Followed follow(String path, Consumer<String> saw) {
        ByteSequence first = bytes(path + "/0");
        return mirror(
                path,
                keys -> saw.accept(keys.getOrDefault(first, ByteSequence.EMPTY).toString(StandardCharsets.UTF_8)));
    }

    @Override
    public Driver.Followed resolve(String service, Consumer<Integer> saw) {
        return mirror(Driver.SERVICES + "/" + service, keys -> saw.accept(keys.size()));
    }

    private Driver.Followed mirror(String path, Consumer<Map<ByteSequence, ByteSequence>> changed) {
        ByteSequence prefix = bytes(path + "/");
        Map<ByteSequence, ByteSequence> keys = new ConcurrentHashMap<>();
        GetResponse all = etcd.getKVClient()
                .get(prefix, GetOption.builder().isPrefix(true).build())
                .join();
        all.getKvs().forEach(kv -> keys.put(kv.getKey(), kv.getValue()));
        Consumer<WatchResponse> apply = answer -> {
            for (WatchEvent event : answer.getEvents()) {
                KeyValue kv = event.getKeyValue();
                if (event.getEventType() == WatchEvent.EventType.DELETE) {
                    keys.remove(kv.getKey());
                } else {
                    keys.put(kv.getKey(), kv.getValue());
                }
            }
            changed.accept(keys);
        };
        WatchOption later = WatchOption.builder()
                .isPrefix(true)
                .withRevision(all.getHeader().getRevision() + 1)
                .build();
        Watch.Watcher watcher = etcd.getWatchClient().watch(prefix, later, apply, Driver::fail);
        return new Driver.Followed(all.getKvs().size(), watcher::close);
    }

    @Override
    public Driver.Action register(String service, String id) {
        Session session = session(INSTANCE_TTL);
        ByteSequence key = bytes(Driver.SERVICES + "/" + service + "/" + id);
        PutOption leased = PutOption.builder().withLeaseId(session.lease()).build();
        etcd.getKVClient()
                .put(key, bytes(Driver.ADDRESS + ":" + Driver.PORT), leased)
                .join();
        return () -> end(session);
    }

    @Override
    public void close() {
        etcd.close();
    }
}
