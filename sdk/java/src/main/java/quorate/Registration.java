package quorate;

import java.util.function.Consumer;

/** Keeps an instance registered until it is closed. After an outage, it registers the instance again. */
public final class Registration implements AutoCloseable {
    private static final int NOTE_BYTES_MAX = 1024;

    /** What the client knows of its instance. */
    public enum State {
        /** The instance is not registered yet, or an equal registration of another program has its id. */
        REGISTERING,
        /** The cluster confirms the heartbeats. */
        REGISTERED,
        /** No member answers, but the TTL is not over yet. */
        INTERRUPTED,
        /** Callers may no longer find the instance. The client keeps trying to register it. */
        LOST,
        /** The registration or its client is closed. */
        ENDED
    }

    private final Registrar registrar;

    Registration(Registrar registrar) {
        this.registrar = registrar;
    }

    /** Returns the present state. */
    public State state() {
        return registrar.state();
    }

    /**
     * Returns the address of the instance. If the client finds it, it is empty until a member has answered, and changes if
     * the host loses it.
     */
    public String address() {
        return registrar.ownAddress();
    }

    /** Calls the listener with the present state, and with each later one. A very slow listener misses older ones. */
    public void onState(Consumer<? super State> listener) {
        registrar.listeners.add(listener);
    }

    /** Like {@link #report(Health, String)}, without a note. */
    public void report(Health health) {
        report(health, "");
    }

    /**
     * Changes the health of the instance, and waits until the cluster has it. After a timeout, the client still delivers
     * the report once a member answers. A registration that stands by keeps the report for its own turn. A report
     * also answers the TTL checks.
     *
     * @param note the reason for people, at most 1 024 bytes
     */
    public void report(Health health, String note) {
        if (Arguments.utf8(note).size() > NOTE_BYTES_MAX) {
            throw Failure.invalid("the note has more than " + NOTE_BYTES_MAX + " bytes");
        }
        registrar.report(health, note);
    }

    /**
     * Deregisters the instance, unless a successor has its id. If no member answers, it expires within its TTL. Then this
     * waits for the {@link RegistrationBuilder#drain}, unless the thread is interrupted. Stop the server afterwards.
     */
    @Override
    public void close() {
        registrar.shutDown();
        registrar.awaitEnd();
    }
}
