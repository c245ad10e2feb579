package quorate;

import java.nio.file.Path;
import java.util.Objects;

/**
 * A field that a configuration does not open, for a program that passes the value on or opens it later.
 *
 * @param text the stored text, which may also be a plain one
 */
public record SealedText(String text) {
    /** Refuses null. */
    public SealedText {
        Objects.requireNonNull(text);
    }

    /** Returns true if the text has the mark of a sealed text anywhere. */
    public boolean hasSeal() {
        return text.contains(Seals.MARK);
    }

    /** Returns true if the text is one sealed text, and nothing else. */
    public boolean isSealed() {
        return Seals.alone(text) != null;
    }

    /**
     * Returns the plain text. A text without a seal stays unchanged.
     *
     * @param key the name of the value in errors
     * @param identityFile a file as {@code quorate seal keygen} writes it, or null if the program has none
     * @throws InvalidConfigException with the key and the cause, if the value does not open
     */
    public String open(String key, Path identityFile) {
        return Seals.requirePlain(key, new Seals(identityFile).open(key, text));
    }

    /**
     * Returns the form in which the library logs an error. Once this process has opened any sealed value, that is a copy
     * with only the types and stack frames. Before that, it is the error itself.
     */
    public static Throwable concealed(Throwable error) {
        return Secrecy.concealed(error);
    }

    /** Returns the stored text. */
    @Override
    public String toString() {
        return text;
    }
}
