package quorate.spring;

import java.util.List;
import org.springframework.boot.context.config.ConfigData;
import org.springframework.boot.context.config.ConfigDataLoader;
import org.springframework.boot.context.config.ConfigDataLoaderContext;
import org.springframework.boot.context.config.ConfigDataLocation;
import org.springframework.boot.context.config.ConfigDataLocationResolver;
import org.springframework.boot.context.config.ConfigDataLocationResolverContext;
import org.springframework.boot.context.config.Profiles;

/**
 * Makes {@code quorate:} known to {@code spring.config.import}. It makes no call, because a file that Spring reads later may
 * still name the cluster. {@link FirstRead} fetches the values.
 */
final class ImportLoader implements ConfigDataLocationResolver<ConfigImport>, ConfigDataLoader<ConfigImport> {
    @Override
    public boolean isResolvable(ConfigDataLocationResolverContext context, ConfigDataLocation location) {
        return location.hasPrefix(ConfigImport.SCHEME);
    }

    @Override
    public List<ConfigImport> resolve(ConfigDataLocationResolverContext context, ConfigDataLocation location) {
        // The second phase knows the application's name, also for an import on the command line.
        return List.of();
    }

    @Override
    public List<ConfigImport> resolveProfileSpecific(
            ConfigDataLocationResolverContext context, ConfigDataLocation location, Profiles profiles) {
        String rest = location.getNonPrefixedValue(ConfigImport.SCHEME);
        if (rest.isEmpty() || rest.startsWith("?")) {
            String name = context.getBinder()
                    .bind("spring.application.name", String.class)
                    .orElse("application");
            rest = "/config/" + name + rest;
        }
        return List.of(new ConfigImport(rest, location.isOptional()));
    }

    @Override
    public ConfigData load(ConfigDataLoaderContext context, ConfigImport resource) {
        return new ConfigData(List.of(new ConfigImport.Anchor(resource)));
    }
}
