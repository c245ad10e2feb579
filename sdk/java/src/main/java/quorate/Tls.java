package quorate;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.cert.CertificateException;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.stream.Stream;
import javax.net.ssl.SSLException;
import quorate.internal.grpc.TlsChannelCredentials;
import quorate.internal.grpc.netty.shaded.io.grpc.netty.NettyChannelBuilder;

/** The TLS settings. Each new connection reads the files again. Any field may be null. */
record Tls(Path ca, Path certificate, Path key, String serverName) {
    static Tls of(Map<String, String> values) {
        Path dir = Settings.path(values, "TLS_DIR");
        Path ca = Settings.path(values, "CA");
        Path certificate = Settings.path(values, "CERT");
        Path key = Settings.path(values, "KEY");
        if (dir != null) {
            ca = ca == null ? dir.resolve("ca.crt") : ca;
            // The second name is that of cert-manager.
            for (String name : List.of("client", "tls")) {
                if (certificate == null && Files.exists(dir.resolve(name + ".crt"))) {
                    certificate = dir.resolve(name + ".crt");
                    key = key == null ? dir.resolve(name + ".key") : key;
                }
            }
        }
        if (certificate == null && key != null) {
            throw Failure.invalid("QUORATE_KEY needs the certificate of the key; set QUORATE_CERT");
        }
        var tls = new Tls(ca, certificate, key == null ? certificate : key, values.get("SERVER_NAME"));
        try {
            tls.credentials();
        } catch (IOException unreadable) {
            throw Failure.invalid(unreadable.getMessage());
        }
        return tls;
    }

    NettyChannelBuilder channel(String target) throws IOException {
        NettyChannelBuilder builder =
                NettyChannelBuilder.forTarget(target, credentials().build());
        return serverName == null ? builder : builder.overrideAuthority(serverName.strip());
    }

    private TlsChannelCredentials.Builder credentials() throws IOException {
        var credentials = TlsChannelCredentials.newBuilder();
        if (ca != null) {
            credentials.trustManager(Pem.trust(ca));
        }
        if (certificate != null) {
            credentials.keyManager(Pem.identity(certificate, key));
        }
        return credentials;
    }

    /** Says how to correct a failed handshake. Null if the failure may pass by itself. */
    static String advice(Failure failure) {
        List<Throwable> causes = Stream.iterate(failure.cause(), each -> each != null, Throwable::getCause)
                .toList();
        String text = failure.message().toLowerCase(Locale.ROOT).replace('_', ' ');
        if (text.contains("subject alternative") || text.contains("no name matching")) {
            return "the member's certificate is for another name; set QUORATE_SERVER_NAME";
        }
        if (text.contains("illegal given domain name")) {
            return "Java checks no certificate for a name with an underscore; set QUORATE_SERVER_NAME to another name";
        }
        if (causes.stream().anyMatch(CertificateException.class::isInstance)) {
            return "the member's certificate is not trusted; set QUORATE_CA to the certificate of its CA";
        }
        if (text.contains("not an ssl/tls record") || text.contains("wrong version number")) {
            return "the member does not use TLS; remove https:// and the TLS settings";
        }
        if (causes.stream().anyMatch(SSLException.class::isInstance) && text.matches("(?s).*(alert|certificate).*")) {
            return "the member has refused the TLS handshake; check the client certificate in QUORATE_CERT and"
                    + " QUORATE_KEY";
        }
        return null;
    }
}
