package quorate;

import com.exceptionfactory.jagged.RecipientStanzaReader;
import com.exceptionfactory.jagged.UnsupportedRecipientStanzaException;
import com.exceptionfactory.jagged.framework.stream.StandardDecryptingChannelFactory;
import com.exceptionfactory.jagged.x25519.X25519RecipientStanzaReaderFactory;
import java.io.ByteArrayInputStream;
import java.io.IOException;
import java.nio.channels.Channels;
import java.security.GeneralSecurityException;
import java.util.ArrayList;
import java.util.List;

/** The only class that uses the optional age library. */
final class Age {
    private Age() {}

    /** Returns null if the message is for none of these identities. A malformed identity is an IllegalArgumentException. */
    static byte[] open(byte[] message, List<String> identities) throws IOException, GeneralSecurityException {
        List<RecipientStanzaReader> readers = new ArrayList<>();
        for (String identity : identities) {
            try {
                readers.add(X25519RecipientStanzaReaderFactory.newRecipientStanzaReader(identity));
            } catch (GeneralSecurityException | RuntimeException malformed) {
                throw new IllegalArgumentException(malformed);
            }
        }
        var sealed = Channels.newChannel(new ByteArrayInputStream(message));
        try (var plain = new StandardDecryptingChannelFactory().newDecryptingChannel(sealed, readers)) {
            return Channels.newInputStream(plain).readAllBytes();
        } catch (UnsupportedRecipientStanzaException otherRecipients) {
            return null;
        } catch (RuntimeException malformed) {
            throw new IOException(malformed);
        }
    }
}
