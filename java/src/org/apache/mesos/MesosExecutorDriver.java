package org.apache.mesos;

import static java.util.Collections.singleton;
import static java.util.Objects.requireNonNull;

import java.io.IOException;
import java.nio.ByteBuffer;
import java.util.LinkedHashMap;
import java.util.Map;
import java.util.UUID;
import org.apache.mesos.Protos.ExecutorID;
import org.apache.mesos.Protos.ExecutorInfo;
import org.apache.mesos.Protos.FrameworkInfo;
import org.apache.mesos.Protos.SlaveInfo;
import org.apache.mesos.Protos.Status;
import org.apache.mesos.Protos.TaskID;
import org.apache.mesos.Protos.TaskInfo;
import org.apache.mesos.Protos.TaskState;
import org.apache.mesos.Protos.TaskStatus;
import org.apache.mesos.Wire.Fields;
import org.apache.mesos.scheduler.MesosJar;

/**
 * Mesos's executor driver over the v1 HTTP API. It is thread-safe, and only `stop`, `join` and `run` block.
 *
 * <p>Field numbers are those of crates/web/mesos-wire/proto/executor.proto.
 */
public class MesosExecutorDriver implements ExecutorDriver {
  private static final int CALL_SUBSCRIBE = 1;
  private static final int CALL_UPDATE = 2;
  private static final int CALL_MESSAGE = 3;

  static {
    MesosJar.checkVersion();
  }

  private final Executor executor;
  private final Lifecycle life;
  // What the agent has not acknowledged, for the next subscription: updates by uuid, and tasks by id.
  private final Map<ByteBuffer, Wire> updates = new LinkedHashMap<>();
  private final Map<String, TaskInfo> tasks = new LinkedHashMap<>();
  private String frameworkId;
  private String executorId;

  @SuppressWarnings("this-escape")
  public MesosExecutorDriver(Executor executor) {
    this.executor = requireNonNull(executor, "executor");
    this.life = new Lifecycle(message -> executor.error(this, message), () -> {});
  }

  @Override
  public Status start() {
    return life.start(() -> {
      frameworkId = variable("MESOS_FRAMEWORK_ID");
      executorId = variable("MESOS_EXECUTOR_ID");
      return new Link(Addresses.parse(variable("MESOS_AGENT_ENDPOINT")), "/api/v1/executor", null, new Events());
    });
  }

  @Override
  public Status stop() {
    return life.stop(() -> {});
  }

  @Override
  public Status abort() {
    return life.abort();
  }

  @Override
  public Status join() {
    return life.join();
  }

  @Override
  public Status run() {
    Status status = start();
    return status == Status.DRIVER_RUNNING ? life.awaitEnd() : status;
  }

  @Override
  public Status sendStatusUpdate(TaskStatus status) {
    return life.ifRunning(() -> {
      if (status.getState() == TaskState.TASK_STAGING) {
        life.fail("an executor must not send TASK_STAGING");
        return;
      }
      UUID random = UUID.randomUUID();
      byte[] uuid = ByteBuffer.allocate(16).putLong(random.getMostSignificantBits()).putLong(random.getLeastSignificantBits()).array();
      TaskStatus complete = status.toBuilder().clearUuid().setSource(TaskStatus.Source.SOURCE_EXECUTOR)
          .setExecutorId(ExecutorID.newBuilder().setValue(executorId).build())
          .setTimestamp(System.currentTimeMillis() / 1e3).build();
      Wire update = new Wire().message(1, new Wire().merge(complete.toByteArray()).bytes(11, uuid));
      updates.put(ByteBuffer.wrap(uuid), update);
      life.link().send(encode(CALL_UPDATE).message(5, update), true, why -> {
        Link.LOG.warning("the agent refused a status of task " + status.getTaskId().getValue() + " with " + why);
        life.ifRunning(() -> updates.remove(ByteBuffer.wrap(uuid)));
      });
    });
  }

  @Override
  public Status sendFrameworkMessage(byte[] data) {
    return life.ifRunning(() -> {
      Wire call = encode(CALL_MESSAGE).message(6, new Wire().bytes(2, data));
      life.link().send(call, false, why -> Link.LOG.warning("the agent refused a message with " + why));
    });
  }

  private Wire encode(int type) {
    Wire ids = new Wire().message(1, new Wire().strings(1, singleton(executorId)));
    return ids.message(2, new Wire().strings(1, singleton(frameworkId))).number(3, type);
  }

  private static String variable(String name) {
    String value = System.getenv(name);
    if (value == null) {
      throw new IllegalArgumentException(name + " is not set; an executor must be started by an agent");
    }
    return value;
  }

  private final class Events implements Link.Listener {
    private static final int SUBSCRIBED = 1;
    private static final int LAUNCH = 2;
    private static final int KILL = 3;
    private static final int ACKNOWLEDGED = 4;
    private static final int MESSAGE = 5;
    private static final int ERROR = 6;
    private static final int SHUTDOWN = 7;
    private static final int LAUNCH_GROUP = 8;

    private final ExecutorDriver driver = MesosExecutorDriver.this;
    private boolean hasRegistered;
    private boolean isShutDown;

    @Override
    public byte[] subscription() {
      synchronized (life) {
        Wire body = new Wire();
        tasks.values().forEach(task -> body.bytes(1, task.toByteArray()));
        updates.values().forEach(update -> body.message(2, update));
        return encode(CALL_SUBSCRIBE).message(4, body).toBytes();
      }
    }

    @Override
    public void event(Fields event) throws IOException {
      switch ((int) event.number(1)) {
        case SUBSCRIBED:
          subscribed(event.message(2));
          break;
        case LAUNCH:
          TaskInfo task = TaskInfo.parseFrom(event.message(4).bytes(1));
          life.ifRunning(() -> tasks.put(task.getTaskId().getValue(), task));
          dispatch(() -> executor.launchTask(driver, task));
          break;
        case LAUNCH_GROUP:
          for (byte[] member : event.message(8).message(1).all(1)) {
            sendStatusUpdate(TaskStatus.newBuilder().setTaskId(TaskInfo.parseFrom(member).getTaskId())
                .setState(TaskState.TASK_FAILED).setMessage("MesosExecutorDriver cannot run task groups").build());
          }
          break;
        case KILL:
          TaskID killed = TaskID.parseFrom(event.message(5).bytes(1));
          dispatch(() -> executor.killTask(driver, killed));
          break;
        case ACKNOWLEDGED:
          Fields acknowledged = event.message(3);
          String id = acknowledged.message(1).string(1);
          life.ifRunning(() -> {
            tasks.remove(id);
            updates.remove(ByteBuffer.wrap(acknowledged.bytes(2)));
          });
          break;
        case MESSAGE:
          byte[] data = event.message(6).bytes(1);
          dispatch(() -> executor.frameworkMessage(driver, data));
          break;
        case ERROR:
          life.link().close();
          life.fail(event.message(7).string(1));
          break;
        case SHUTDOWN:
          // The last callback. Statuses are still sent, until the agent kills the container after the grace period.
          dispatch(() -> executor.shutdown(driver));
          isShutDown = true;
          break;
        default:
          // A heartbeat.
      }
    }

    private void subscribed(Fields event) throws IOException {
      ExecutorInfo info = ExecutorInfo.parseFrom(event.bytes(1));
      FrameworkInfo framework = FrameworkInfo.parseFrom(event.bytes(2));
      SlaveInfo agent = SlaveInfo.parseFrom(event.bytes(3));
      // No watchdog: the other end is in the same container, which ends with it.
      life.link().subscribed(0);
      if (hasRegistered) {
        dispatch(() -> executor.reregistered(driver, agent));
      } else {
        dispatch(() -> executor.registered(driver, info, framework, agent));
      }
      hasRegistered = true;
    }

    private void dispatch(Runnable callback) {
      if (!isShutDown) {
        life.dispatch(callback);
      }
    }

    @Override
    public void disconnected() {
      dispatch(() -> executor.disconnected(driver));
    }

    @Override
    public void refused(String message) {
      life.fail(message);
    }
  }
}
