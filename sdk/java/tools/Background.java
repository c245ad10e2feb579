import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.function.Consumer;
import quorate.Election;
import quorate.Guard;
import quorate.Job;
import quorate.JobBuilder;

/** The adapter's handle of a job, whose work returns when the runner says so. */
final class Background implements AutoCloseable {
    /** One entry ends one run. True makes it fail. */
    private final BlockingQueue<Boolean> finishes = new LinkedBlockingQueue<>();

    private final CompletableFuture<Job<?>> job = new CompletableFuture<>();
    private volatile boolean ending;

    Adapter.Opened once(JobBuilder builder, Request r) {
        return new Adapter.Opened(this, new Json(), events -> {
            try {
                boolean ran = builder.once(
                        r.number("slot"), (guard, slot) -> work(began(guard).withLong("slot", slot), events));
                events.accept(Json.of("event", "done").with("ran", ran));
            } catch (RuntimeException error) {
                events.accept(failed(error));
            }
        });
    }

    Adapter.Opened every(JobBuilder builder, Request r) {
        return new Adapter.Opened(this, new Json(), events -> {
            JobBuilder.Work work = (guard, slot) -> events.accept(began(guard).withLong("slot", slot));
            job.complete(builder.every(r.millis("period_ms").orElseThrow(), work));
        });
    }

    Adapter.Opened lead(Election election, Request r) {
        return new Adapter.Opened(this, new Json(), events -> {
            Job<Json> leader = election.lead(r.bytes("value"), guard -> {
                work(began(guard), events);
                return null;
            });
            job.complete(leader);
            var unused = leader.result()
                    .whenComplete(
                            (value, error) -> events.accept(error == null ? Json.of("event", "done") : failed(error)));
        });
    }

    void finish(boolean fails) {
        finishes.add(fails);
    }

    void finishAll() {
        ending = true;
        finish(false);
    }

    @Override
    public void close() {
        job.join().close();
    }

    private static Json began(Guard guard) {
        return Json.of("event", "began").withLong("token", guard.token());
    }

    private static Json failed(Throwable error) {
        return Json.error(Adapter.unwrap(error)).with("event", "error");
    }

    private void work(Json began, Consumer<Json> events) {
        events.accept(began);
        while (!ending) {
            try {
                if (finishes.take()) {
                    throw new IllegalStateException("the runner lets the work fail");
                }
                return;
            } catch (InterruptedException signal) {
                events.accept(Json.of("event", "cancelled"));
            }
        }
    }
}
