package quorate;

/**
 * Lets a {@link Config.Parser} say why it refuses the keys. The log and {@code quorate readers} show this message. Of any
 * other exception they show only the class, because its message may quote a secret.
 */
public class InvalidConfigException extends IllegalArgumentException {
    private static final long serialVersionUID = 1;

    /** Takes a message that quotes no value, such as "size must be at least 1". */
    public InvalidConfigException(String message) {
        super(message);
    }
}
