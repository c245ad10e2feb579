package quorate;

import quorate.internal.google.protobuf.ByteString;
import quorate.internal.v1.ElectionGrpc;
import quorate.internal.v1.ProclaimRequest;

/** The guard of an election's leader. Its token is the term, and closing it resigns. */
public final class Leadership extends Guard {
    private final ProclaimRequest template;

    Leadership(Core core, Hold hold, ByteString name, long campaignId) {
        super(core, hold);
        template = ProclaimRequest.newBuilder()
                .setName(name)
                .setCampaignId(campaignId)
                .setTerm(hold.key.token())
                .build();
    }

    /** Changes the value that others see to this text. After an unknown outcome, it is safe to call this again. */
    public void proclaim(String value) {
        proclaim(Arguments.utf8(value));
    }

    /** Like {@link #proclaim(String)}, for bytes. */
    public void proclaim(byte[] value) {
        proclaim(ByteString.copyFrom(value));
    }

    private void proclaim(ByteString value) {
        var request = template.toBuilder().setValue(value).build();
        guarded(Call.idempotent(core, ElectionGrpc.getProclaimMethod(), request), null)
                .await();
    }
}
