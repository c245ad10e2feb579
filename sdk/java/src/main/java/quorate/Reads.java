package quorate;

import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import quorate.internal.google.protobuf.ByteString;
import quorate.internal.v1.DiscoveryGrpc;
import quorate.internal.v1.GetRequest;
import quorate.internal.v1.GetResponse;
import quorate.internal.v1.KvGrpc;
import quorate.internal.v1.ListRequest;
import quorate.internal.v1.ListResponse;
import quorate.internal.v1.RangeRequest;
import quorate.internal.v1.RangeResponse;
import quorate.internal.v1.ServicesRequest;
import quorate.internal.v1.ServicesResponse;

/** Reads keys and directories. All pages of one read show the same revision. */
final class Reads {
    private static final ByteString SMALLEST_SUFFIX = ByteString.copyFrom(new byte[1]);

    private Reads() {}

    static Call<?, GetResponse> get(Core core, String key) {
        return Call.read(
                core,
                KvGrpc.getGetMethod(),
                GetRequest.newBuilder().setKey(Arguments.utf8(key)).build());
    }

    static Optional<KeyValue> found(GetResponse answer) {
        return answer.hasKv() ? Optional.of(new KeyValue(answer.getKv())) : Optional.empty();
    }

    static List<KeyValue> range(Core core, String prefix) {
        ByteString start = Arguments.utf8(prefix);
        var request = RangeRequest.newBuilder().setStart(start).setEnd(Arguments.endOf(start));
        List<KeyValue> all = new ArrayList<>();
        while (true) {
            RangeResponse page =
                    Call.read(core, KvGrpc.getRangeMethod(), request.build()).await();
            page.getKvsList().forEach(kv -> all.add(new KeyValue(kv)));
            if (!page.getMore()) {
                return List.copyOf(all);
            }
            request.setStart(page.getKvs(page.getKvsCount() - 1).getKey().concat(SMALLEST_SUFFIX));
            if (request.getRevision() == 0) {
                request.setRevision(page.getHeader().getRevision());
            }
        }
    }

    static List<String> services(Core core) {
        var request = ServicesRequest.newBuilder();
        List<String> all = new ArrayList<>();
        do {
            ServicesResponse page = Call.read(core, DiscoveryGrpc.getServicesMethod(), request.build())
                    .await();
            page.getServicesList().forEach(service -> all.add(service.getName()));
            request.setCursor(page.getNextCursor());
        } while (!request.getCursor().isEmpty());
        return List.copyOf(all);
    }

    static List<Child> list(Core core, String path) {
        var request = ListRequest.newBuilder().setPathBytes(Arguments.utf8(path));
        List<Child> all = new ArrayList<>();
        do {
            ListResponse page =
                    Call.read(core, KvGrpc.getListMethod(), request.build()).await();
            page.getChildrenList()
                    .forEach(child -> all.add(new Child(child.getName(), child.getIsKey(), child.getIsDirectory())));
            request.setCursor(page.getNextCursor());
        } while (!request.getCursor().isEmpty());
        return List.copyOf(all);
    }
}
