package org.apache.mesos;

import java.io.IOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.UnknownHostException;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Deque;
import java.util.HashSet;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Set;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;
import java.util.function.Consumer;
import java.util.logging.Logger;

/**
 * A subscription that is renewed until it is closed. One thread finds the server and reads its events. Another sends the
 * calls in order, and keeps those without a response for the next subscription.
 */
final class Link {
  static final Logger LOG = Logger.getLogger("org.apache.mesos");

  private static final int BACKOFF_MIN_MS = 50;
  private static final int BACKOFF_MAX_MS = 2_000;
  private static final int REDIRECTS_MAX = 3;
  private static final int LEADERS_MAX = 16;
  /** A new leader waits for five intervals before it starts the failover timeout, which is often zero. */
  private static final int MISSED_HEARTBEATS = 3;
  private static final long FLUSH_NANOS = TimeUnit.SECONDS.toNanos(10);
  /** Servers close idle connections, and a call that is not repeated would be lost on one. */
  private static final long IDLE_NANOS = TimeUnit.SECONDS.toNanos(30);

  /** The driver. Its methods are called by the reading thread, without this object's lock. */
  interface Listener {
    byte[] subscription();

    /** Calls {@link Link#subscribed} for the event SUBSCRIBED. */
    void event(Wire.Fields event) throws IOException;

    void disconnected();

    /** The subscription was refused, and a retry would be too. */
    void refused(String message);
  }

  private static final class Call {
    final byte[] body;
    final boolean isRepeatable;
    final Consumer<String> onRefusal;

    Call(byte[] body, boolean isRepeatable, Consumer<String> onRefusal) {
      this.body = body;
      this.isRepeatable = isRepeatable;
      this.onRefusal = onRefusal;
    }
  }

  private final List<InetSocketAddress> configured;
  private final String path;
  private final Token token;
  private final Listener listener;
  /** Where redirects have pointed, in case the configured masters are down. Only the reading thread uses it. */
  private final Set<InetSocketAddress> leaders = new LinkedHashSet<>();

  private final Set<String> logged = new HashSet<>();
  private final Deque<Call> queue = new ArrayDeque<>();
  private Http stream;
  private Http calls;
  private String streamId;
  private boolean isSubscribed;
  private boolean renews = true;
  private boolean isFlushing;
  private boolean isClosed;

  Link(List<InetSocketAddress> configured, String path, Token token, Listener listener) {
    this.configured = configured;
    this.path = path;
    this.token = token;
    this.listener = listener;
  }

  void start() {
    for (Thread thread : new Thread[] {new Thread(this::read, "mesos-events"), new Thread(this::write, "mesos-calls")}) {
      thread.setDaemon(true);
      thread.start();
    }
  }

  /** Queues a call. One that is not repeatable is sent at most once. */
  synchronized void send(Wire call, boolean isRepeatable, Consumer<String> onRefusal) {
    if (!isClosed) {
      queue.add(new Call(call.toBytes(), isRepeatable, onRefusal));
      notifyAll();
    }
  }

  /** Releases the queued calls, and starts the watchdog unless the interval is zero. */
  synchronized void subscribed(double heartbeatSeconds) throws IOException {
    stream.timeout((int) Math.ceil(heartbeatSeconds * 1000 * MISSED_HEARTBEATS));
    streamId = stream.header("Mesos-Stream-Id");
    isSubscribed = true;
    logged.clear();
    notifyAll();
  }

  /** Keeps the current subscription, but makes no other: that would take the framework from its next driver. */
  synchronized void stopRenewing() {
    renews = false;
    if (!isSubscribed) {
      close();
    }
  }

  /** Waits for a limited time until the queued calls are answered, and closes. */
  synchronized void flushAndClose() {
    isFlushing = true;
    long deadline = System.nanoTime() + FLUSH_NANOS;
    // Applications often stop the driver from a thread that they have interrupted.
    boolean wasInterrupted = false;
    while (!queue.isEmpty() && deadline - System.nanoTime() > 0) {
      try {
        TimeUnit.NANOSECONDS.timedWait(this, deadline - System.nanoTime());
      } catch (InterruptedException interrupt) {
        wasInterrupted = true;
      }
    }
    if (!queue.isEmpty()) {
      LOG.warning("stopping with " + queue.size() + " unanswered calls");
    }
    close();
    if (wasInterrupted) {
      Thread.currentThread().interrupt();
    }
  }

  synchronized void close() {
    isClosed = true;
    queue.clear();
    disconnect();
  }

  private synchronized boolean disconnect() {
    boolean wasSubscribed = isSubscribed;
    isSubscribed = false;
    for (Http http : new Http[] {stream, calls}) {
      if (http != null) {
        http.close();
      }
    }
    calls = null;
    notifyAll();
    return wasSubscribed;
  }

  private void read() {
    for (int backoff = BACKOFF_MIN_MS; pause(backoff); backoff = Math.min(backoff * 2, BACKOFF_MAX_MS)) {
      Set<InetSocketAddress> candidates = new LinkedHashSet<>(configured);
      candidates.addAll(leaders);
      for (InetSocketAddress candidate : candidates) {
        for (InetSocketAddress address : resolve(candidate)) {
          if (subscribe(address, REDIRECTS_MAX)) {
            backoff = BACKOFF_MIN_MS;
          }
        }
      }
    }
  }

  private List<InetSocketAddress> resolve(InetSocketAddress name) {
    List<InetSocketAddress> addresses = new ArrayList<>();
    try {
      for (InetAddress ip : InetAddress.getAllByName(name.getHostString())) {
        addresses.add(new InetSocketAddress(ip, name.getPort()));
      }
    } catch (UnknownHostException error) {
      warnOnce("cannot resolve " + error.getMessage() + "; retrying");
    }
    return addresses;
  }

  /** Subscribes, and reads events until the stream ends. Returns whether there was a subscription. */
  private boolean subscribe(InetSocketAddress address, int redirects) {
    Http http = new Http(address, token);
    synchronized (this) {
      if (isClosed) {
        return false;
      }
      stream = http;
    }
    try {
      int status = http.post(path, null, listener.subscription());
      while (status == 200) {
        listener.event(new Wire.Fields(http.record()));
      }
      if (status == 307 && redirects > 0 && http.header("Location") != null) {
        http.close();
        InetSocketAddress leader = Addresses.parse(http.header("Location")).get(0);
        if (leaders.size() < LEADERS_MAX) {
          leaders.add(leader);
        }
        return resolve(leader).stream().anyMatch(next -> subscribe(next, redirects - 1));
      }
      String text = "status " + status + ": " + http.text();
      if (isTransient(status)) {
        throw new IOException(text);
      }
      close();
      listener.refused(http + " refused the subscription with " + text);
      return false;
    } catch (IOException | IllegalArgumentException error) {
      boolean wasSubscribed;
      synchronized (this) {
        wasSubscribed = disconnect();
        if (isClosed || !renews) {
          close();
          return false;
        }
      }
      warnOnce((wasSubscribed ? "lost the subscription at " : "cannot subscribe at ") + http + ": " + error.getMessage() + "; retrying");
      if (wasSubscribed) {
        listener.disconnected();
      }
      return wasSubscribed;
    }
  }

  private void write() {
    long lastUsed = System.nanoTime();
    int backoff = BACKOFF_MIN_MS;
    while (true) {
      Call call;
      Http http;
      String id;
      synchronized (this) {
        while (!isClosed && (!isSubscribed || queue.isEmpty())) {
          await(0);
        }
        if (isClosed) {
          return;
        }
        if (calls != null && System.nanoTime() - lastUsed > IDLE_NANOS) {
          closeCalls();
        }
        if (calls == null) {
          calls = new Http(stream.address, token);
        }
        call = queue.peek();
        http = calls;
        id = streamId;
      }
      boolean isDone = post(http, id, call);
      lastUsed = System.nanoTime();
      synchronized (this) {
        if (isDone) {
          queue.poll();
          notifyAll();
        }
      }
      if (!isDone) {
        pause(backoff);
      }
      backoff = isDone ? BACKOFF_MIN_MS : Math.min(backoff * 2, BACKOFF_MAX_MS);
    }
  }

  /** Returns whether the call is done with. A failure leaves the stream open, because its end starts the failover timeout. */
  private boolean post(Http http, String id, Call call) {
    try {
      int status = http.post(path, id, call.body);
      String text = http.text();
      if (status / 100 == 2) {
        return true;
      }
      closeCalls();
      // The last two mean that the stream has ended, which the reading thread is about to see.
      if (isTransient(status) || text.contains("is not subscribed") || text.contains("stream ID")) {
        return false;
      }
      call.onRefusal.accept("status " + status + ": " + text);
      return true;
    } catch (IOException error) {
      closeCalls();
      return !call.isRepeatable;
    }
  }

  private synchronized void closeCalls() {
    if (calls != null) {
      calls.close();
      calls = null;
    }
  }

  private static boolean isTransient(int status) {
    return status == 307 || status == 408 || status == 429 || (status >= 500 && status != 501);
  }

  /** A teardown ends the stream, which deserves no warning. */
  private synchronized void warnOnce(String message) {
    if (!isFlushing && logged.add(message)) {
      LOG.warning(message);
    }
  }

  /** Waits for up to this long, at random so that clients do not return together. Returns whether the link is still open. */
  private synchronized boolean pause(int milliseconds) {
    long end = System.nanoTime() + ThreadLocalRandom.current().nextLong(milliseconds * 500_000L, milliseconds * 1_000_000L);
    while (!isClosed && end - System.nanoTime() > 0) {
      await(1 + Math.max(0, (end - System.nanoTime()) / 1_000_000));
    }
    return !isClosed;
  }

  private void await(long milliseconds) {
    try {
      wait(milliseconds);
    } catch (InterruptedException ignored) {
      // These threads are private, and end when the link is closed.
    }
  }
}
