package quorate.spring;

import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import org.springframework.boot.context.config.ConfigDataResource;
import org.springframework.core.env.ConfigurableEnvironment;
import org.springframework.core.env.Environment;
import org.springframework.core.env.MapPropertySource;
import org.springframework.core.env.PropertySource;
import quorate.QuorateException;
import quorate.Reason;

/**
 * One path that {@code spring.config.import} reads.
 *
 * <p>It has two property sources. The empty anchor gets the precedence of the import from Spring Boot. {@link Imports} puts the
 * source with the values next to it. {@code /actuator/refresh} loads all imports again, and so replaces only the anchor. The
 * anchor's name describes the whole import, because a wrapper keeps nothing else.
 */
final class ConfigImport extends ConfigDataResource {
    static final String SCHEME = "quorate:";

    private static final Pattern LOCATION = Pattern.compile("((?:/[^/?]+)+)/?(?:\\?prefix=([\\w.-]+))?");
    private static final Pattern ANCHOR = Pattern.compile("(implied )?import of (optional:)?" + SCHEME + "(.+)");

    final String path;

    /** Empty for none. */
    final String prefix;

    private final boolean optional;

    /** True for the shared path and the paths of profiles. The application has not named them, and may have no right there. */
    final boolean implied;

    /** True if the path wins over the files of profiles. It matters only until Spring Boot has placed the anchor. */
    final boolean profileSpecific;

    ConfigImport(String location, boolean optional, boolean implied) {
        this(location, optional, implied, false);
    }

    ConfigImport(String location, boolean optional, boolean implied, boolean profileSpecific) {
        super(optional);
        Matcher parts = LOCATION.matcher(location);
        if (!parts.matches()) {
            throw new IllegalArgumentException("the import " + SCHEME + location
                    + " is malformed; write quorate:/PATH or quorate:/PATH?prefix=NAME");
        }
        this.path = parts.group(1);
        this.prefix = Objects.requireNonNullElse(parts.group(2), "");
        this.optional = optional;
        this.implied = implied;
        this.profileSpecific = profileSpecific;
    }

    /** The highest precedence comes first. A path that is both named and implied counts only where it is named. */
    static List<ConfigImport> allOf(ConfigurableEnvironment environment) {
        List<ConfigImport> all = environment.getPropertySources().stream()
                .map(source -> ANCHOR.matcher(source.getName()))
                .filter(Matcher::matches)
                .map(name -> new ConfigImport(name.group(3), name.group(2) != null, name.group(1) != null))
                .toList();
        return all.stream()
                .filter(each -> !each.implied || !all.contains(new ConfigImport(each.location(), false, false)))
                .toList();
    }

    PropertySource<?> anchor() {
        String name = (implied ? "implied " : "") + "import of " + (optional ? "optional:" : "") + this;
        return new MapPropertySource(name, Map.of());
    }

    /** An implied path that is denied never gets a copy, so it must not prevent a start from the other copies. */
    boolean mayLoadLater(QuorateException error, Environment environment) {
        return Clients.isOutage(error) && (optional || (implied && Clients.keepsCopies(environment)));
    }

    boolean maySkip(QuorateException error) {
        return implied && error.reason().orElse(null) == Reason.PERMISSION_DENIED;
    }

    private String location() {
        return path + (prefix.isEmpty() ? "" : "?prefix=" + prefix);
    }

    @Override
    public boolean equals(Object other) {
        return other instanceof ConfigImport that && location().equals(that.location()) && implied == that.implied;
    }

    @Override
    public int hashCode() {
        return path.hashCode();
    }

    @Override
    public String toString() {
        return SCHEME + location();
    }
}
