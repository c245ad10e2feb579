import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.function.Consumer;
import quorate.Election;
import quorate.Guard;
import quorate.Job;
import quorate.JobBuilder;
import quorate.Quorate;
import quorate.QuorateException;

/** The adapter's handle of a job, whose work returns when the runner says so. */
final class Background implements AutoCloseable {
    /** An order of the runner, which the work carries out. */
    private interface Step {
        /** Returns false if the work returns. */
        boolean run(Guard guard, Consumer<Json> events);
    }

    private final BlockingQueue<Step> steps = new LinkedBlockingQueue<>();

    /** Has null for {@code once}, which leaves nothing to close. */
    private final CompletableFuture<Job<?>> job = new CompletableFuture<>();

    private volatile boolean ending;

    Adapter.Opened once(JobBuilder builder, Request r) {
        job.complete(null);
        return new Adapter.Opened(this, new Json(), events -> {
            try {
                boolean ran = builder.once(
                        r.number("slot"),
                        (guard, slot) -> work(guard, began(guard).withLong("slot", slot), events));
                events.accept(Json.of("event", "done").with("ran", ran));
            } catch (RuntimeException error) {
                events.accept(failed(error));
            }
        });
    }

    Adapter.Opened every(JobBuilder builder, Request r) {
        return new Adapter.Opened(this, new Json(), events -> {
            JobBuilder.Work work = r.isTrue("steered")
                    ? (guard, slot) -> work(guard, began(guard).withLong("slot", slot), events)
                    : (guard, slot) -> events.accept(began(guard).withLong("slot", slot));
            Job<Void> schedule = builder.every(r.millis("period_ms").orElseThrow(), work);
            job.complete(schedule);
            Adapter.errorEvent(schedule.result(), events);
        });
    }

    Adapter.Opened lead(Election election, Request r) {
        return new Adapter.Opened(this, new Json(), events -> {
            Job<Json> leader = election.lead(r.bytes("value"), guard -> {
                work(guard, began(guard), events);
                return null;
            });
            job.complete(leader);
            var unused = leader.result()
                    .whenComplete(
                            (value, error) -> events.accept(error == null ? Json.of("event", "done") : failed(error)));
        });
    }

    void finish(boolean fails) {
        steps.add((guard, events) -> {
            if (fails) {
                throw new IllegalStateException("12-secret");
            }
            return false;
        });
    }

    void write(Quorate client, Request r) {
        steps.add((guard, events) -> {
            try {
                (r.isTrue("fenced") ? guard : client).put(r.text("key"), "1");
            } catch (QuorateException error) {
                events.accept(Json.of("event", "failed"));
                throw new IllegalStateException("the work cannot go on", r.isTrue("hide") ? null : error);
            }
            events.accept(Json.of("event", "wrote"));
            return true;
        });
    }

    void finishAll() {
        ending = true;
        finish(false);
    }

    @Override
    public void close() {
        if (job.join() != null) {
            job.join().close();
        }
    }

    private static Json began(Guard guard) {
        return Json.of("event", "began").withLong("token", guard.token());
    }

    private static Json failed(Throwable error) {
        return Json.error(Adapter.unwrap(error)).with("event", "error");
    }

    private void work(Guard guard, Json began, Consumer<Json> events) {
        events.accept(began);
        while (!ending) {
            try {
                if (!steps.take().run(guard, events)) {
                    return;
                }
            } catch (InterruptedException signal) {
                events.accept(Json.of("event", "cancelled"));
            }
        }
    }
}
