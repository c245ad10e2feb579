package quorate.spring;

import java.util.ArrayList;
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
        boolean optional = location.isOptional();
        if (!rest.isEmpty() && !rest.startsWith("?")) {
            return List.of(new ConfigImport(rest, optional, false));
        }
        String directory =
                setting(context, "quorate.config.directory", "/config").replaceFirst("/*$", "/");
        String separator = setting(context, "quorate.config.profile-separator", ",");
        String shared = setting(context, "quorate.config.shared-name", "application");
        String own = setting(context, "spring.application.name", "application");
        // These are the paths of Spring Cloud Consul. A later one wins.
        List<ConfigImport> imports = new ArrayList<>();
        for (String name : shared.isEmpty() || shared.equals(own) ? List.of(own) : List.of(shared, own)) {
            imports.add(new ConfigImport(directory + name + rest, optional, !name.equals(own)));
            for (String profile : profiles.getAccepted()) {
                // A shared path with the rank of a profile would win over the application's own path.
                String path = directory + name + separator + profile;
                imports.add(new ConfigImport(path + rest, optional, true, name.equals(own)));
            }
        }
        return imports;
    }

    private static String setting(ConfigDataLocationResolverContext context, String name, String fallback) {
        return context.getBinder().bind(name, String.class).orElse(fallback);
    }

    @Override
    public ConfigData load(ConfigDataLoaderContext context, ConfigImport resource) {
        return resource.profileSpecific
                ? new ConfigData(List.of(resource.anchor()), ConfigData.Option.PROFILE_SPECIFIC)
                : new ConfigData(List.of(resource.anchor()));
    }
}
