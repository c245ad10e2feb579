package quorate.spring;

import java.util.Locale;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import quorate.Quorate;
import quorate.Service;
import quorate.ServiceQuery;

/** The services that the application has asked for. Each is followed until the client closes. */
final class Services {
    private final Quorate client;
    private final String zone;
    private final Map<String, Service> followed = new ConcurrentHashMap<>();

    Services(Quorate client, String zone) {
        this.client = client;
        this.zone = zone;
    }

    /** Spring's names are often in upper case, and Quorate's never are. */
    static String normal(String name) {
        return name.toLowerCase(Locale.ROOT);
    }

    Service get(String name) {
        Service known = followed.get(normal(name));
        if (known != null) {
            return known;
        }
        // Callers hold no lock here. During an outage, each would otherwise wait for the timeouts of all before it.
        Service opened = client.service(ServiceQuery.of(normal(name)).preferZone(zone));
        Service earlier = followed.putIfAbsent(normal(name), opened);
        if (earlier == null) {
            return opened;
        }
        opened.close();
        return earlier;
    }
}
