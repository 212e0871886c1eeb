package org.apache.mesos;

import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.Collections.singleton;

import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.Consumer;
import org.apache.mesos.Protos.*;

/** A scheduler that records its callbacks as text, and launches the tasks that it is given. */
final class Recorder implements Scheduler {
  static final Filters NO_FILTER = Filters.newBuilder().setRefuseSeconds(0.1).build();

  final List<String> events = new CopyOnWriteArrayList<>();
  final List<TaskStatus> statuses = new CopyOnWriteArrayList<>();
  /** Runs within each callback, with its text. */
  volatile Consumer<String> hook = event -> {};
  volatile FrameworkID id;
  volatile MasterInfo leader;
  volatile boolean overlapped;
  private final List<TaskInfo.Builder> waiting = new CopyOnWriteArrayList<>();
  private final List<TaskInfo.Builder> launched = new ArrayList<>();
  private final AtomicBoolean isBusy = new AtomicBoolean();

  static void check(boolean holds, Object what) {
    if (!holds) {
      throw new AssertionError(what);
    }
  }

  static void until(Object what, Callable<Boolean> holds) throws Exception {
    long start = System.nanoTime();
    while (!holds.call()) {
      check(System.nanoTime() - start < TimeUnit.SECONDS.toNanos(120), "timed out waiting for " + what);
      Thread.sleep(10);
    }
  }

  static TaskInfo.Builder task(String id) {
    TaskInfo.Builder task = TaskInfo.newBuilder().setName(id).setTaskId(TaskID.newBuilder().setValue(id));
    return task.addResources(scalar("cpus", 0.1)).addResources(scalar("mem", 32));
  }

  static TaskInfo.Builder task(String id, String command) {
    return task(id).setCommand(CommandInfo.newBuilder().setValue(command));
  }

  static Resource scalar(String name, double amount) {
    Value.Scalar value = Value.Scalar.newBuilder().setValue(amount).build();
    return Resource.newBuilder().setName(name).setType(Value.Type.SCALAR).setScalar(value).build();
  }

  void launch(TaskInfo.Builder task) {
    waiting.add(task);
  }

  /** Waits for an event that starts with this text, and returns it. */
  String await(String start) throws Exception {
    try {
      until(start, () -> count(start) > 0);
    } catch (AssertionError error) {
      throw new AssertionError(error.getMessage() + " in " + events, error);
    }
    return events.stream().filter(event -> event.startsWith(start)).findFirst().get();
  }

  long count(String start) {
    return events.stream().filter(event -> event.startsWith(start)).count();
  }

  TaskStatus status(String task, TaskState state) throws Exception {
    await(task + " " + state);
    return statuses.stream().filter(it -> it.getTaskId().getValue().equals(task) && it.getState() == state).findFirst().get();
  }

  private void record(String event) {
    overlapped |= isBusy.getAndSet(true);
    events.add(event);
    try {
      hook.accept(event);
    } finally {
      isBusy.set(false);
    }
  }

  @Override
  public void registered(SchedulerDriver driver, FrameworkID id, MasterInfo leader) {
    this.id = id;
    this.leader = leader;
    record("registered");
  }

  @Override
  public void reregistered(SchedulerDriver driver, MasterInfo leader) {
    this.leader = leader;
    record("reregistered");
  }

  @Override
  public void resourceOffers(SchedulerDriver driver, List<Offer> offers) {
    for (Offer offer : offers) {
      if (waiting.isEmpty()) {
        driver.declineOffer(offer.getId(), NO_FILTER);
      } else {
        TaskInfo.Builder task = waiting.remove(0).setSlaveId(offer.getSlaveId());
        launched.add(task);
        driver.launchTasks(singleton(offer.getId()), singleton(task.build()), NO_FILTER);
      }
      // The role of its allocation_info, which old jars cannot read.
      record("offer " + Wire.Fields.of(Wire.Fields.of(offer.toByteArray()).bytes(10)).string(1));
    }
  }

  @Override
  public void offerRescinded(SchedulerDriver driver, OfferID offer) {
    record("rescinded " + offer.getValue());
  }

  @Override
  public void statusUpdate(SchedulerDriver driver, TaskStatus status) {
    // On a busy machine an offer may expire, or a leader change, before the launch.
    TaskStatus.Reason reason = status.getReason();
    if (reason == TaskStatus.Reason.REASON_INVALID_OFFERS || reason == TaskStatus.Reason.REASON_MASTER_DISCONNECTED) {
      launched.stream().filter(task -> task.getTaskId().equals(status.getTaskId())).findFirst().ifPresent(waiting::add);
    }
    statuses.add(status);
    record(status.getTaskId().getValue() + " " + status.getState() + " " + (status.hasReason() ? reason : "") + " " + status.getMessage());
  }

  @Override
  public void frameworkMessage(SchedulerDriver driver, ExecutorID executor, SlaveID agent, byte[] data) {
    record("message from " + executor.getValue() + ": " + new String(data, UTF_8));
  }

  @Override
  public void disconnected(SchedulerDriver driver) {
    record("disconnected");
  }

  @Override
  public void slaveLost(SchedulerDriver driver, SlaveID agent) {
    record("lost agent " + agent.getValue());
  }

  @Override
  public void executorLost(SchedulerDriver driver, ExecutorID executor, SlaveID agent, int status) {
    record("lost executor " + executor.getValue() + " " + status);
  }

  @Override
  public void error(SchedulerDriver driver, String message) {
    record("error " + message);
  }
}
