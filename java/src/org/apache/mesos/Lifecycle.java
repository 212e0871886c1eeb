package org.apache.mesos;

import java.util.concurrent.CompletableFuture;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import java.util.function.Consumer;
import java.util.function.Supplier;
import java.util.logging.Level;
import org.apache.mesos.Protos.Status;

/**
 * The status of a driver, and its callbacks, which run one at a time. This object's lock also guards the driver's fields. It
 * is never held during a callback, and is taken before that of the {@link Link}.
 */
final class Lifecycle {
  private final Consumer<String> onError;
  private final Runnable onAbort;
  private final ThreadPoolExecutor callbacks;
  private final CompletableFuture<Void> ended = new CompletableFuture<>();
  private Status status = Status.DRIVER_NOT_STARTED;
  private Link link;

  Lifecycle(Consumer<String> onError, Runnable onAbort) {
    this.onError = onError;
    this.onAbort = onAbort;
    ClassLoader loader = Thread.currentThread().getContextClassLoader();
    // As with libmesos, threads that a callback starts are not daemons, and an idle driver does not keep the JVM alive.
    callbacks = new ThreadPoolExecutor(1, 1, 100, TimeUnit.MILLISECONDS, new LinkedBlockingQueue<>(), work -> {
      Thread thread = new Thread(work, "mesos-callbacks");
      thread.setDaemon(false);
      thread.setContextClassLoader(loader);
      return thread;
    });
    callbacks.allowCoreThreadTimeOut(true);
  }

  synchronized Status status() {
    return status;
  }

  synchronized Link link() {
    return link;
  }

  /** An IllegalArgumentException of `create` aborts the driver, and is reported before this returns. */
  Status start(Supplier<Link> create) {
    String problem;
    synchronized (this) {
      if (status != Status.DRIVER_NOT_STARTED) {
        return status;
      }
      try {
        link = create.get();
        link.start();
        status = Status.DRIVER_RUNNING;
        return status;
      } catch (IllegalArgumentException error) {
        problem = error.getMessage();
        status = Status.DRIVER_ABORTED;
      }
    }
    report(problem);
    return Status.DRIVER_ABORTED;
  }

  /** Runs an action under the lock if the driver is running. */
  synchronized Status ifRunning(Runnable action) {
    if (status == Status.DRIVER_RUNNING) {
      action.run();
    }
    return status;
  }

  /** Queues a callback, which is dropped if the driver has ended by its turn. One that throws aborts the driver. */
  void dispatch(Runnable callback) {
    callbacks.execute(() -> {
      try {
        if (status() == Status.DRIVER_RUNNING) {
          callback.run();
        }
      } catch (Throwable error) {
        Link.LOG.log(Level.SEVERE, "aborting the driver, because a callback threw an exception", error);
        abort();
      }
    });
  }

  /** After the queued callbacks, aborts the driver and calls `error`. */
  void fail(String message) {
    dispatch(() -> {
      if (markAborted()) {
        report(message);
      }
    });
  }

  Status abort() {
    if (markAborted()) {
      ended.complete(null);
    }
    return status();
  }

  /** `last` may queue a final call. Waits until that is sent, because the JVM often exits next. */
  Status stop(Runnable last) {
    Status before;
    synchronized (this) {
      before = status;
      if (before != Status.DRIVER_RUNNING && before != Status.DRIVER_ABORTED) {
        return before;
      }
      status = Status.DRIVER_STOPPED;
      last.run();
    }
    if (link() != null) {
      link().flushAndClose();
    }
    ended.complete(null);
    return before == Status.DRIVER_ABORTED ? before : Status.DRIVER_STOPPED;
  }

  Status join() {
    Status now = status();
    return now == Status.DRIVER_RUNNING || now == Status.DRIVER_STOPPED ? awaitEnd() : now;
  }

  /** Ignores interrupts, as a native method does. */
  Status awaitEnd() {
    ended.join();
    return status();
  }

  private synchronized boolean markAborted() {
    if (status != Status.DRIVER_RUNNING) {
      return false;
    }
    status = Status.DRIVER_ABORTED;
    onAbort.run();
    link.stopRenewing();
    return true;
  }

  /** Releases `join` only afterwards, so that the application sees the message before it exits. */
  private void report(String message) {
    Link.LOG.severe(message);
    try {
      onError.accept(message);
    } finally {
      ended.complete(null);
    }
  }
}
