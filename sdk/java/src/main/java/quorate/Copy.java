package quorate;

import java.io.FileOutputStream;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardCopyOption;
import java.nio.file.attribute.PosixFilePermissions;
import java.security.GeneralSecurityException;
import java.security.MessageDigest;
import java.util.HexFormat;
import java.util.Objects;
import java.util.function.Supplier;
import quorate.internal.google.protobuf.ByteString;
import quorate.internal.google.protobuf.MessageLite;
import quorate.internal.google.protobuf.Parser;
import quorate.internal.v1.Header;

/**
 * The last state of one cache, configuration or service on disk. Without a folder for copies, it does nothing.
 *
 * <p>The file has the name of its format, a SHA-256, and one message whose header has the cluster id. It is replaced by a
 * rename, and a damaged file counts as none. The loop never touches the disk.
 */
final class Copy {
    /** Ends the message of a start that has failed in spite of a copy. */
    static final String FOREIGN = "; the copy on disk is from another cluster";

    private static final ByteString FORMAT = ByteString.copyFromUtf8("quorate-java-copy-1\n");
    private static final int BODY_AT = FORMAT.size() + 32;

    /** Changes within this time after a write share the next write. */
    private static final long PAUSE_MS = 250;

    private final Core core;
    private final Path file;
    private final Object writing = new Object();
    private Supplier<MessageLite> pending;
    private volatile long writtenAtMs = Loop.NEVER_MS;
    private volatile boolean warned;

    Copy(Core core, String kind, ByteString subject) {
        this.core = core;
        Settings settings = core.settings;
        String owner = settings.addresses().stream().sorted().toList() + "\0"
                + Objects.toString(settings.login().user, "") + "\0";
        String hash = HexFormat.of()
                .formatHex(
                        sha256(ByteString.copyFromUtf8(owner).concat(subject)).toByteArray());
        file = settings.cacheDir() == null
                ? null
                : settings.cacheDir().toAbsolutePath().resolve(kind + "-" + hash + ".jvm");
    }

    /** Null without a usable copy. */
    <M> M read(Parser<M> parser) {
        try {
            ByteString all = file == null ? ByteString.EMPTY : ByteString.copyFrom(Files.readAllBytes(file));
            if (all.size() >= BODY_AT && all.equals(framed(all.substring(BODY_AT)))) {
                return parser.parseFrom(all.substring(BODY_AT));
            }
        } catch (IOException unreadable) {
            Log.debug("there is no usable copy: %s", unreadable.toString());
        }
        return null;
    }

    /** Returns true, and warns once, if the copy is not from the cluster that has answered. Its id is 0 if none has. */
    boolean isForeign(Header stored, long clusterId, String label) {
        boolean differs = clusterId != 0 && stored.getClusterId() != clusterId;
        if (differs && !warned) {
            warned = true;
            Log.warn("the copy of %s is from another cluster, and is not used", label);
        }
        return differs;
    }

    /** Stores the state soon. The supplier runs on the thread that writes. */
    synchronized void store(Supplier<MessageLite> state) {
        if (file == null) {
            return;
        }
        if (pending == null) {
            var unused = core.loop.after(
                    Math.max(0, writtenAtMs + PAUSE_MS - Loop.nowMs()), () -> core.loop.callback(this::flush));
        }
        pending = state;
    }

    /** Returns when the last state of {@link #store} is on disk. */
    void flush() {
        synchronized (writing) {
            Supplier<MessageLite> state;
            synchronized (this) {
                state = pending;
                pending = null;
            }
            if (state == null) {
                return;
            }
            writtenAtMs = Loop.nowMs();
            try {
                write(framed(state.get().toByteString()));
            } catch (IOException error) {
                if (!core.warnedOfCopies.getAndSet(true)) {
                    Log.warn(
                            "cannot store copies in %s, so a start during an outage may fail: %s",
                            file.getParent(), error);
                }
            }
        }
    }

    private void write(ByteString content) throws IOException {
        Path folder = file.getParent();
        if (!Files.isDirectory(folder)) {
            if (folder.getFileSystem().supportedFileAttributeViews().contains("posix")) {
                Files.createDirectories(
                        folder, PosixFilePermissions.asFileAttribute(PosixFilePermissions.fromString("rwx------")));
            } else {
                Files.createDirectories(folder);
            }
        }
        // The JDK gives a temporary file the mode 0600.
        Path temporary = Files.createTempFile(folder, ".", ".tmp");
        try {
            try (var out = new FileOutputStream(temporary.toFile())) {
                content.writeTo(out);
                out.getFD().sync();
            }
            Files.move(temporary, file, StandardCopyOption.ATOMIC_MOVE);
        } finally {
            Files.deleteIfExists(temporary);
        }
    }

    private static ByteString framed(ByteString body) {
        return FORMAT.concat(sha256(body)).concat(body);
    }

    private static ByteString sha256(ByteString bytes) {
        try {
            return ByteString.copyFrom(MessageDigest.getInstance("SHA-256").digest(bytes.toByteArray()));
        } catch (GeneralSecurityException missing) {
            throw new IllegalStateException("each JVM has SHA-256", missing);
        }
    }
}
