package quorate.spring;

import java.net.URLEncoder;
import java.nio.charset.StandardCharsets;
import org.springframework.integration.support.locks.LockRegistry;
import quorate.FencedLock;
import quorate.Quorate;

/** Spring Integration's registry of locks. It keeps no objects, so it needs no expiry. */
public final class QuorateLockRegistry implements LockRegistry {
    private final Quorate client;
    private final String directory;

    /** Takes the directory of the locks, such as {@code /locks}. All applications that share locks must name the same. */
    public QuorateLockRegistry(Quorate client, String directory) {
        this.client = client;
        this.directory = directory.replaceFirst("/*$", "/");
    }

    /** Returns the lock for the text of this key. The text is URL-encoded, because the names of locks must not nest. */
    @Override
    public FencedLock obtain(Object lockKey) {
        String name = URLEncoder.encode(lockKey.toString(), StandardCharsets.UTF_8);
        return client.lock(directory + name).asLock();
    }
}
