package quorate.spring;

import java.nio.file.Path;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import org.springframework.core.convert.converter.Converter;
import org.springframework.core.env.Environment;
import quorate.InvalidConfigException;
import quorate.SealedText;

/**
 * The value of a property that is sealed, or that comes from a sealed document. It opens when Spring converts it. So a
 * property that no bean reads, or that another source overrides, needs no identity.
 *
 * <p>{@link #toString} is the plain text, as the interface demands. Never log this object.
 */
final class SealedProperty implements CharSequence {
    private final String key;
    private final SealedText stored;
    private final String identityFile;
    private volatile String plain;

    SealedProperty(String key, String stored, Environment environment) {
        this.key = key;
        this.stored = new SealedText(stored);
        identityFile = environment.getProperty("quorate.identity-file", "");
    }

    /** Gives a field of the type {@link SealedText} its stored text. */
    static final class Keeper implements Converter<SealedProperty, SealedText> {
        @Override
        public SealedText convert(SealedProperty property) {
            return property.stored;
        }
    }

    /** Empty until something has read the value. */
    Optional<String> opened() {
        return Optional.ofNullable(plain);
    }

    /** Throws an {@link InvalidConfigException} if the value does not open, or would not reach a bean unchanged. */
    @Override
    public String toString() {
        if (plain == null) {
            String text = stored.open(key, identity());
            // Spring needs the names of the items before it reads any value.
            if (!TextYaml.items(text).keySet().equals(Set.of(""))) {
                throw new InvalidConfigException(key + " is a sealed JSON array; seal each item instead");
            }
            // No escape helps: Spring expands a value once, twice or never, depending on how a bean reads it.
            if (text.contains("${") || text.contains("#{")) {
                throw new InvalidConfigException(
                        key + " has a sealed value in which Spring would expand a placeholder or an expression; seal a"
                                + " value without a $ or # before a {, or bind it as SealedText and open it yourself");
            }
            plain = text;
        }
        return plain;
    }

    private Path identity() {
        if (identityFile.startsWith("~/")) {
            return Path.of(System.getProperty("user.home"), identityFile.substring(2));
        }
        return identityFile.isEmpty() ? null : Path.of(identityFile);
    }

    @Override
    public int length() {
        return toString().length();
    }

    @Override
    public char charAt(int index) {
        return toString().charAt(index);
    }

    @Override
    public CharSequence subSequence(int start, int end) {
        return toString().subSequence(start, end);
    }

    @Override
    public boolean equals(Object other) {
        return other instanceof SealedProperty that && key.equals(that.key) && stored.equals(that.stored);
    }

    @Override
    public int hashCode() {
        return Objects.hash(key, stored);
    }
}
