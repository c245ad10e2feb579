package quorate;

/**
 * Lets a {@link Config.Parser} say why it refuses the keys. The log and {@code quorate readers} show this message. Of any
 * other exception they show only the class, because its message may quote a secret.
 */
public class InvalidConfigException extends IllegalArgumentException {
    private static final long serialVersionUID = 1;

    /** A sealed value has not opened, and a change of the identity file may cure that. */
    final boolean awaitsIdentity;

    /** Takes a message that quotes no value, such as "size must be at least 1". */
    public InvalidConfigException(String message) {
        this(message, false);
    }

    InvalidConfigException(String message, boolean awaitsIdentity) {
        super(message);
        this.awaitsIdentity = awaitsIdentity;
    }
}
