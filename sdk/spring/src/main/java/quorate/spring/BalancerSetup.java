package quorate.spring;

import java.util.Collection;
import java.util.List;
import java.util.concurrent.Callable;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.cache.Cache;
import org.springframework.cloud.loadbalancer.cache.LoadBalancerCacheManager;
import org.springframework.cloud.loadbalancer.config.LoadBalancerZoneConfig;
import org.springframework.core.env.Environment;

/**
 * Gives Spring Cloud LoadBalancer the application's zone, and keeps Quorate's instances out of its cache.
 *
 * <p>That cache would send calls to a stopped instance for 35 s. An eviction at each change would race with a lookup that is
 * about to store the old list. Other registries still need the cache, so it is not turned off.
 */
record BalancerSetup(Environment environment) implements BeanPostProcessor {
    @Override
    public Object postProcessAfterInitialization(Object bean, String name) {
        if (bean instanceof LoadBalancerZoneConfig config && config.getZone() == null) {
            config.setZone(environment.getProperty("quorate.zone"));
        }
        return bean instanceof LoadBalancerCacheManager caches ? new FilteredCaches(caches) : bean;
    }

    private record FilteredCaches(LoadBalancerCacheManager caches) implements LoadBalancerCacheManager {
        @Override
        public Cache getCache(String name) {
            Cache cache = caches.getCache(name);
            return cache == null ? null : new FilteredCache(cache);
        }

        @Override
        public Collection<String> getCacheNames() {
            return caches.getCacheNames();
        }
    }

    private record FilteredCache(Cache cache) implements Cache {
        @Override
        public void put(Object key, Object value) {
            if (!(value instanceof List<?> list && list.stream().anyMatch(QuorateServiceInstance.class::isInstance))) {
                cache.put(key, value);
            }
        }

        @Override
        public String getName() {
            return cache.getName();
        }

        @Override
        public Object getNativeCache() {
            return cache.getNativeCache();
        }

        @Override
        public ValueWrapper get(Object key) {
            return cache.get(key);
        }

        @Override
        public <T> T get(Object key, Class<T> type) {
            return cache.get(key, type);
        }

        @Override
        public <T> T get(Object key, Callable<T> loader) {
            return cache.get(key, loader);
        }

        @Override
        public void evict(Object key) {
            cache.evict(key);
        }

        @Override
        public void clear() {
            cache.clear();
        }
    }
}
