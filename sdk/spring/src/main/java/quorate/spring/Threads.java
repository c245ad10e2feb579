package quorate.spring;

import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import java.util.concurrent.TimeUnit;
import quorate.SealedText;

/** Runs each task on a new daemon thread. Unlike a thread of the library, it knows the classes of an executable jar. */
record Threads(String name, ClassLoader loader) implements Executor {
    Thread start(Runnable task) {
        var thread = new Thread(task, name);
        thread.setDaemon(true);
        thread.setContextClassLoader(loader);
        // A task may run the application's listeners, and the JVM prints an uncaught error.
        thread.setUncaughtExceptionHandler(
                (failed, error) -> failed.getThreadGroup().uncaughtException(failed, SealedText.concealed(error)));
        thread.start();
        return thread;
    }

    @Override
    public void execute(Runnable task) {
        start(task);
    }

    void after(long delayMs, Runnable task) {
        CompletableFuture.delayedExecutor(delayMs, TimeUnit.MILLISECONDS, this).execute(task);
    }
}
