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

    /** Calls the listener with the present state, and with each later one. */
    public void onState(Consumer<? super State> listener) {
        registrar.listeners.add(listener);
    }

    /** Like {@link #report(Health, String)}, without a note. */
    public void report(Health health) {
        report(health, "");
    }

    /**
     * Changes the health of the instance, and waits until the cluster has it. After a timeout, the client still delivers
     * the report once a member answers. A registration that stands by keeps the report for its own turn.
     *
     * @param note the reason for people, at most 1 024 bytes
     */
    public void report(Health health, String note) {
        if (Arguments.utf8(note).size() > NOTE_BYTES_MAX) {
            throw Failure.invalid("the note has more than " + NOTE_BYTES_MAX + " bytes");
        }
        registrar.report(health.wire(), note);
    }

    /** Deregisters the instance, unless a successor has its id. If no member answers, it expires within its TTL. */
    @Override
    public void close() {
        registrar.shutDown();
        registrar.awaitEnd();
    }
}
