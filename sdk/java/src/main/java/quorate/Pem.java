package quorate;

import java.io.ByteArrayInputStream;
import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.GeneralSecurityException;
import java.security.KeyFactory;
import java.security.KeyStore;
import java.security.PublicKey;
import java.security.cert.Certificate;
import java.security.cert.CertificateFactory;
import java.security.spec.PKCS8EncodedKeySpec;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Base64;
import java.util.List;
import java.util.regex.Pattern;
import java.util.stream.Stream;
import javax.net.ssl.KeyManager;
import javax.net.ssl.KeyManagerFactory;
import javax.net.ssl.TrustManager;
import javax.net.ssl.TrustManagerFactory;

/** Reads certificates and keys in the formats that members read. It skips other blocks, such as revocation lists. */
final class Pem {
    private static final Pattern BLOCK =
            Pattern.compile("-----BEGIN ([A-Z0-9 ]+)-----(.*?)-----END \\1-----", Pattern.DOTALL);

    // Tags of DER.
    private static final int INTEGER = 0x02;
    private static final int OCTET_STRING = 0x04;
    private static final int SEQUENCE = 0x30;

    private record Block(String label, String body) {
        byte[] bytes() {
            return Base64.getMimeDecoder().decode(body);
        }
    }

    private Pem() {}

    static TrustManager[] trust(Path file) throws IOException {
        try {
            KeyStore store = emptyStore();
            for (Certificate certificate : certificates(file, "QUORATE_CA")) {
                store.setCertificateEntry("ca-" + store.size(), certificate);
            }
            var factory = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
            factory.init(store);
            return factory.getTrustManagers();
        } catch (GeneralSecurityException wrong) {
            throw new IOException("cannot use the certificates in " + file + " (" + wrong + ")", wrong);
        }
    }

    static KeyManager[] identity(Path certificateFile, Path keyFile) throws IOException {
        Certificate[] chain = certificates(certificateFile, "QUORATE_CERT").toArray(Certificate[]::new);
        PublicKey publicKey = chain[0].getPublicKey();
        Block block = blocks(keyFile)
                .filter(each -> each.label().endsWith("PRIVATE KEY"))
                .findFirst()
                .orElseThrow(() -> new IOException(keyFile + " has no \"BEGIN PRIVATE KEY\"; set QUORATE_KEY"));
        if (block.label().startsWith("ENCRYPTED") || block.body().contains(",ENCRYPTED")) {
            throw new IOException("the key in " + keyFile + " is encrypted; decrypt it with `openssl pkey`");
        }
        try {
            byte[] pkcs8 = block.label().equals("PRIVATE KEY") ? block.bytes() : toPkcs8(block.bytes(), publicKey);
            var key = KeyFactory.getInstance(publicKey.getAlgorithm()).generatePrivate(new PKCS8EncodedKeySpec(pkcs8));
            KeyStore store = emptyStore();
            store.setKeyEntry("client", key, new char[0], chain);
            var factory = KeyManagerFactory.getInstance(KeyManagerFactory.getDefaultAlgorithm());
            factory.init(store, new char[0]);
            return factory.getKeyManagers();
        } catch (GeneralSecurityException | IllegalArgumentException wrong) {
            String text = "%s has no valid %s key, which the certificate in %s needs";
            throw new IOException(text.formatted(keyFile, publicKey.getAlgorithm(), certificateFile), wrong);
        }
    }

    /** The store stays in memory. The default type would encrypt the key slowly for each connection. */
    private static KeyStore emptyStore() throws GeneralSecurityException, IOException {
        KeyStore store = KeyStore.getInstance("JKS");
        store.load(null, null);
        return store;
    }

    private static List<Certificate> certificates(Path file, String variable) throws IOException {
        List<Certificate> all = new ArrayList<>();
        for (Block block :
                blocks(file).filter(each -> each.label().equals("CERTIFICATE")).toList()) {
            try {
                all.add(CertificateFactory.getInstance("X.509")
                        .generateCertificate(new ByteArrayInputStream(block.bytes())));
            } catch (GeneralSecurityException | IllegalArgumentException wrong) {
                throw new IOException(file + " has a damaged certificate (" + wrong + ")", wrong);
            }
        }
        if (all.isEmpty()) {
            throw new IOException(file + " has no \"BEGIN CERTIFICATE\"; " + variable + " must name a PEM file");
        }
        return all;
    }

    private static Stream<Block> blocks(Path file) throws IOException {
        try {
            return BLOCK.matcher(Files.readString(file, StandardCharsets.ISO_8859_1))
                    .results()
                    .map(found -> new Block(found.group(1), found.group(2)));
        } catch (IOException unreadable) {
            throw new IOException("cannot read the TLS file " + file + " (" + unreadable + ")", unreadable);
        }
    }

    /** Wraps a key of PKCS #1 or SEC 1. The algorithm is the first element of the public key, and below 128 bytes. */
    private static byte[] toPkcs8(byte[] key, PublicKey publicKey) {
        byte[] info = publicKey.getEncoded();
        int start = 2 + (info[1] < 0 ? info[1] & 0x7f : 0);
        byte[] algorithm = Arrays.copyOfRange(info, start, start + 2 + info[start + 1]);
        return der(SEQUENCE, der(INTEGER, new byte[1]), algorithm, der(OCTET_STRING, key));
    }

    private static byte[] der(int tag, byte[]... parts) {
        int length = Arrays.stream(parts).mapToInt(part -> part.length).sum();
        var out = new ByteArrayOutputStream();
        out.write(tag);
        if (length > 0xff) {
            out.write(0x82);
            out.write(length >> 8);
        } else if (length > 0x7f) {
            out.write(0x81);
        }
        out.write(length);
        Arrays.stream(parts).forEach(out::writeBytes);
        return out.toByteArray();
    }
}
