package quorate;

import java.util.List;
import java.util.Map;

/** One server of a service. Each {@code with} method returns a changed copy. */
public final class Instance {
    private static final int WEIGHT_DEFAULT = 100;
    private static final int NUMBER_MAX = 65_535;

    final quorate.internal.v1.Instance wire;

    Instance(quorate.internal.v1.Instance wire) {
        this.wire = wire;
    }

    /**
     * Describes a healthy instance.
     *
     * @param service lower-case letters, digits, {@code -}, {@code _} and {@code .}
     * @param id unique within the service
     * @param address an IP address or a host name. {@code 0.0.0.0} and {@code ::} count as no address
     */
    public static Instance of(String service, String id, String address, int port) {
        return new Instance(quorate.internal.v1.Instance.newBuilder()
                .setService(service)
                .setId(id)
                .setAddress(address)
                .setPort(inRange(port, "the port"))
                .setWeight(WEIGHT_DEFAULT)
                .build());
    }

    /** Describes an instance whose address the registration finds, from the route to the cluster. */
    public static Instance of(String service, String id, int port) {
        return of(service, id, "", port);
    }

    /** Replaces the tags, by which callers can filter. */
    public Instance withTags(String... tags) {
        return new Instance(
                wire.toBuilder().clearTags().addAllTags(List.of(tags)).build());
    }

    /** Replaces the further information for callers. */
    public Instance withMetadata(Map<String, String> metadata) {
        return new Instance(
                wire.toBuilder().clearMetadata().putAllMetadata(metadata).build());
    }

    /** Sets the share of the load, from 1 to 65 535. The default is 100. */
    public Instance withWeight(int weight) {
        return new Instance(
                wire.toBuilder().setWeight(inRange(weight, "the weight")).build());
    }

    /** Sets the zone, which nearby callers can prefer. */
    public Instance withZone(String zone) {
        return new Instance(wire.toBuilder().setZone(zone).build());
    }

    /** Sets the health at the start. {@link Registration#report} changes it later. */
    public Instance withHealth(Health health) {
        return new Instance(wire.toBuilder().setHealth(health.wire()).build());
    }

    /** Returns the name of the service. */
    public String service() {
        return wire.getService();
    }

    /** Returns the id within the service. */
    public String id() {
        return wire.getId();
    }

    /** Returns the IP address or host name. */
    public String address() {
        return wire.getAddress();
    }

    /** Returns the port. */
    public int port() {
        return wire.getPort();
    }

    /** Returns {@code address:port} for a URI. An IPv6 address is in brackets. */
    public String authority() {
        return (address().contains(":") ? "[" + address() + "]" : address()) + ":" + port();
    }

    /** Returns the tags. */
    public List<String> tags() {
        return List.copyOf(wire.getTagsList());
    }

    /** Returns the further information for callers. */
    public Map<String, String> metadata() {
        return wire.getMetadataMap();
    }

    /** Returns the share of the load. */
    public int weight() {
        return wire.getWeight() == 0 ? WEIGHT_DEFAULT : wire.getWeight();
    }

    /** Returns the zone, which may be empty. */
    public String zone() {
        return wire.getZone();
    }

    /** Returns the health. */
    public Health health() {
        return Health.of(wire.getHealth());
    }

    /** Returns true if the lease has ended. The instance is still listed because most of its service expired at once. */
    public boolean isExpired() {
        return wire.getExpired();
    }

    @Override
    public boolean equals(Object other) {
        return other instanceof Instance that && wire.equals(that.wire);
    }

    @Override
    public int hashCode() {
        return wire.hashCode();
    }

    @Override
    public String toString() {
        return service() + "/" + id() + " at " + authority();
    }

    private static int inRange(int number, String name) {
        if (number < 1 || number > NUMBER_MAX) {
            throw Failure.invalid(name + " must be from 1 to " + NUMBER_MAX + ", but is " + number);
        }
        return number;
    }
}
