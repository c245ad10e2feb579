package quorate;

import java.io.IOException;
import java.nio.charset.CharacterCodingException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import quorate.Failure.Nature;
import quorate.QuorateException.Happened;
import quorate.internal.v1.AuthGrpc;
import quorate.internal.v1.LoginRequest;

/** The credentials of a client, and the session that all its calls share. No error shows a secret. */
final class Login {
    /** A check costs the member 100 ms, so a refused password is tried only this often. A file is read as often. */
    private static final long REPEAT_MS = 1000;

    /** A password changes in the cluster and in its file at different moments. Calls wait this long for the file. */
    private static final long FILE_LAG_MS = 60_000;

    /** Null with a token, or without credentials. */
    final String user;

    private final Path file;

    /** The password of the user, or else the token. Empty without credentials. */
    private String secret;

    private long readAtMs = Loop.nowMs();

    /** Null if the user must log in. */
    private String session;

    private boolean hadSession;
    private Failure refusal;
    private long refusedAtMs;
    private long refusedSinceMs;

    private Login(String user, String secret, Path file) {
        this.user = user;
        this.file = file;
        try {
            this.secret = file == null ? checked(secret) : read();
        } catch (CharacterCodingException encoding) {
            throw Failure.invalid(file + " has another encoding; save it as UTF-8");
        } catch (IOException unreadable) {
            throw Failure.invalid("cannot use the " + (user == null ? "token" : "password") + ": " + unreadable);
        }
    }

    static Login of(Map<String, String> values) {
        String user = values.get("USER");
        if (user == null) {
            return new Login(null, values.getOrDefault("TOKEN", ""), Settings.path(values, "TOKEN_FILE"));
        }
        if (values.containsKey("TOKEN") || values.containsKey("TOKEN_FILE")) {
            throw Failure.invalid("there are a user and a token; leave out QUORATE_USER or QUORATE_TOKEN");
        }
        if (values.containsKey("PASSWORD") || values.containsKey("PASSWORD_FILE")) {
            return new Login(user, values.get("PASSWORD"), Settings.path(values, "PASSWORD_FILE"));
        }
        int colon = user.indexOf(':');
        if (colon < 0) {
            throw Failure.invalid(
                    "the password of " + user + " is missing; set QUORATE_PASSWORD or QUORATE_PASSWORD_FILE");
        }
        return new Login(user.substring(0, colon), user.substring(colon + 1), null);
    }

    /** The token for a request, which is empty if none is needed. Null if the user must log in first. */
    synchronized String token() {
        if (user != null) {
            return session;
        }
        if (file != null && Loop.nowMs() - readAtMs > REPEAT_MS) {
            readAgain();
        }
        return secret;
    }

    CompletableFuture<String> logIn(Connection connection, long timeoutMs) {
        LoginRequest request;
        synchronized (this) {
            readAgain();
            if (refusal != null && Loop.nowMs() - refusedAtMs < REPEAT_MS) {
                return CompletableFuture.failedFuture(refusal.thrown());
            }
            request =
                    LoginRequest.newBuilder().setName(user).setPassword(secret).build();
        }
        return connection
                .unary(AuthGrpc.getLoginMethod(), request, Connection.headers(""), timeoutMs)
                .handle((answer, error) -> {
                    if (error != null) {
                        throw loginFailed(Failure.of(error).with(Happened.NO)).thrown();
                    }
                    return loggedIn(answer.getToken().isEmpty() ? answer.getEarlyToken() : answer.getToken());
                });
    }

    /** Takes note of the failure of a request with this token. It becomes temporary if newer credentials may help. */
    synchronized Failure explain(Failure failure, String token) {
        if (failure.reason() != Reason.UNAUTHENTICATED) {
            return failure;
        }
        if (user == null) {
            readAgain();
            return secret.equals(token) ? failure : failure.with(Nature.PASSING);
        }
        if (token.equals(session)) {
            session = null;
        }
        return failure.with(Nature.PASSING);
    }

    private synchronized String loggedIn(String token) {
        session = token;
        hadSession = true;
        refusal = null;
        return token;
    }

    private synchronized Failure loginFailed(Failure failure) {
        if (failure.reason() != Reason.UNAUTHENTICATED) {
            return failure;
        }
        refusedAtMs = Loop.nowMs();
        if (refusal == null) {
            refusedSinceMs = refusedAtMs;
        }
        boolean awaitsFile = file != null && hadSession && refusedAtMs - refusedSinceMs < FILE_LAG_MS;
        refusal = awaitsFile ? failure.with(Nature.PASSING) : failure;
        return refusal;
    }

    private void readAgain() {
        readAtMs = Loop.nowMs();
        try {
            // A pipe gives its secret only once, and a second read would block.
            String now = file != null && Files.isRegularFile(file) ? read() : secret;
            if (!now.equals(secret)) {
                secret = now;
                refusal = null;
            }
        } catch (IOException halfWritten) {
            Log.debug("the last secret stays in use: %s", halfWritten.toString());
        }
    }

    private String read() throws IOException {
        String line = checked(Files.readString(file)
                .replaceFirst("^\uFEFF", "")
                .lines()
                .findFirst()
                .orElse(""));
        if (line.isEmpty()) {
            throw new IOException("the first line of " + file + " is empty");
        }
        return line;
    }

    /** A variable that was filled from a file often has the end of its line. */
    private String checked(String text) throws IOException {
        if (user != null) {
            return text.replaceFirst("[\r\n]+$", "");
        }
        if (!text.strip().matches("\\p{Graph}*")) {
            throw new IOException("it has characters that no token has; copy it again");
        }
        return text.strip();
    }
}
