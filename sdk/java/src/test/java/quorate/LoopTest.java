package quorate;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

@Timeout(120)
class LoopTest {
    private final Loop loop = new Loop();
    private final BlockingQueue<String> ran = new LinkedBlockingQueue<>();

    @AfterEach
    void close() {
        loop.close();
    }

    @Test
    void aDelayedTaskRunsUnlessItIsRemoved() throws InterruptedException {
        var tasks = new DelayedTasks(loop, 1);
        for (String name : List.of("first", "after the timer has ended")) {
            loop.run(() -> {
                Runnable removed = () -> ran.add("removed");
                tasks.add(removed);
                tasks.add(() -> ran.add(name));
                tasks.remove(removed);
            });
            assertEquals(name, ran.take());
        }
    }
}
