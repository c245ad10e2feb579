import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import java.util.function.Consumer;
import quorate.Cache;
import quorate.Instance;
import quorate.Quorate;
import quorate.Service;
import quorate.Tree;

/** Quorate's library. The first call of a listener has the loaded state, and each later call a change. */
final class QuorateClient implements Driver.Client {
    private final Quorate q;

    QuorateClient(String endpoints) {
        q = Quorate.builder().endpoints(endpoints.split(",", -1)).connect();
    }

    @Override
    public void put(String key, byte[] value) {
        q.put(key, value);
    }

    @Override
    public byte[] get(String key) {
        return q.get(key).orElseThrow().value();
    }

    @Override
    public Driver.Action locker(int caller, String name) {
        return () -> q.lock(name).acquire().close();
    }

    @Override
    public Driver.Followed follow(String path, Consumer<String> saw) {
        Cache cache = q.cache(path);
        var loaded = new CompletableFuture<Tree>();
        cache.onChange(tree -> {
            if (!loaded.complete(tree)) {
                saw.accept(tree.text(path + "/0", ""));
            }
        });
        Tree first = loaded.join();
        return new Driver.Followed(first.all().size() - (first.get(path).isPresent() ? 1 : 0), cache::close);
    }

    @Override
    public Driver.Followed resolve(String name, Consumer<Integer> saw) {
        Service service = q.service(name);
        var loaded = new CompletableFuture<Integer>();
        service.onChange(instances -> {
            if (!loaded.complete(instances.size())) {
                saw.accept(instances.size());
            }
        });
        return new Driver.Followed(loaded.join(), service::close);
    }

    @Override
    public Driver.Action register(String service, String id) {
        var instance = Instance.of(service, id, Driver.ADDRESS, Driver.PORT);
        // The drain is only a pause after the deregistration, and the peers have none.
        return q.registration(instance).drain(Duration.ZERO).register()::close;
    }

    @Override
    public void close() {
        q.close();
    }
}
