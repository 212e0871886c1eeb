package org.apache.mesos;

import static java.util.Collections.emptyList;
import static java.util.Collections.singleton;
import static java.util.Objects.requireNonNull;

import java.io.IOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.UnknownHostException;
import java.util.ArrayList;
import java.util.Collection;
import java.util.List;
import java.util.Set;
import java.util.TreeSet;
import java.util.function.Consumer;
import org.apache.mesos.Protos.Credential;
import org.apache.mesos.Protos.ExecutorID;
import org.apache.mesos.Protos.Filters;
import org.apache.mesos.Protos.FrameworkID;
import org.apache.mesos.Protos.FrameworkInfo;
import org.apache.mesos.Protos.MasterInfo;
import org.apache.mesos.Protos.Offer;
import org.apache.mesos.Protos.OfferID;
import org.apache.mesos.Protos.Request;
import org.apache.mesos.Protos.SlaveID;
import org.apache.mesos.Protos.Status;
import org.apache.mesos.Protos.TaskID;
import org.apache.mesos.Protos.TaskInfo;
import org.apache.mesos.Protos.TaskState;
import org.apache.mesos.Protos.TaskStatus;
import org.apache.mesos.Wire.Fields;
import org.apache.mesos.scheduler.MesosJar;
import org.apache.mesos.scheduler.Protos.OfferConstraints;

/**
 * Mesos's scheduler driver over the v1 HTTP API. It is thread-safe, and only `stop`, `join` and `run` block.
 *
 * <p>Field numbers are those of crates/web/mesos-wire/proto.
 */
public class MesosSchedulerDriver implements SchedulerDriver {
  /** A call's type, and the field of its body. */
  private enum Call {
    SUBSCRIBE(1, 3), TEARDOWN(2, 0), ACCEPT(3, 4), DECLINE(4, 5), REVIVE(5, 15), KILL(6, 6), ACKNOWLEDGE(8, 8),
    RECONCILE(9, 9), MESSAGE(10, 10), REQUEST(11, 11), SUPPRESS(12, 16), UPDATE_FRAMEWORK(17, 19);

    final int type;
    final int field;

    Call(int type, int field) {
      this.type = type;
      this.field = field;
    }
  }

  // Capabilities by number, because old Mesos jars lack their names.
  private static final int PARTITION_AWARE = 5;
  private static final int MULTI_ROLE = 6;

  static {
    MesosJar.checkVersion();
    MesosJar.defineOfferConstraints();
  }

  private final Scheduler scheduler;
  private final String master;
  private final boolean implicitAcknowledgements;
  private final String secret;
  private final Lifecycle life;

  private FrameworkInfo framework;
  private final Set<String> suppressed;
  private byte[] constraints = new byte[0];
  private boolean hasRegistered;
  /** What the scheduler was last told. The link may know better already. */
  private boolean isConnected;
  /** The framework or its suppressed roles changed while it was disconnected. */
  private boolean needsUpdate;

  public MesosSchedulerDriver(Scheduler scheduler, FrameworkInfo framework, String master) {
    this(scheduler, framework, master, true);
  }

  public MesosSchedulerDriver(Scheduler scheduler, FrameworkInfo framework, String master, Credential credential) {
    this(scheduler, framework, master, true, credential);
  }

  public MesosSchedulerDriver(Scheduler scheduler, FrameworkInfo framework, String master, boolean implicitAcknowledgements) {
    this(scheduler, framework, emptyList(), master, implicitAcknowledgements);
  }

  public MesosSchedulerDriver(
      Scheduler scheduler, FrameworkInfo framework, String master, boolean implicitAcknowledgements, Credential credential) {
    this(scheduler, framework, emptyList(), master, implicitAcknowledgements, credential);
  }

  public MesosSchedulerDriver(
      Scheduler scheduler, FrameworkInfo framework, Collection<String> suppressedRoles, String master,
      boolean implicitAcknowledgements) {
    this(scheduler, framework, suppressedRoles, master, implicitAcknowledgements, Credential.getDefaultInstance());
  }

  @SuppressWarnings("this-escape")
  public MesosSchedulerDriver(
      Scheduler scheduler, FrameworkInfo framework, Collection<String> suppressedRoles, String master,
      boolean implicitAcknowledgements, Credential credential) {
    this.scheduler = requireNonNull(scheduler, "scheduler");
    this.framework = withDefaults(requireNonNull(framework, "framework"));
    this.suppressed = new TreeSet<>(requireNonNull(suppressedRoles, "suppressedRoles"));
    this.master = requireNonNull(master, "master");
    this.implicitAcknowledgements = implicitAcknowledgements;
    this.secret = requireNonNull(credential, "credential").getSecret();
    // An aborted framework keeps its tasks and gets no offers. The v1 API cannot deactivate it, but this comes close.
    this.life = new Lifecycle(message -> scheduler.error(this, message), () -> sendIfConnected(Call.SUPPRESS, new Wire()));
  }

  @Override
  public Status start() {
    return life.start(() -> new Link(Addresses.parse(master), "/api/v1/scheduler", token(), new Events()));
  }

  @Override
  public Status stop(boolean failover) {
    return life.stop(() -> {
      // Schedulers call this from `disconnected`, and with libmesos their tasks survive that.
      if (!failover && isConnected) {
        send(Call.TEARDOWN, null);
      }
    });
  }

  @Override
  public Status stop() {
    return stop(false);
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
  public Status requestResources(Collection<Request> requests) {
    Wire body = new Wire();
    requests.forEach(request -> body.bytes(1, request.toByteArray()));
    return call(Call.REQUEST, body);
  }

  @Override
  @Deprecated
  public Status launchTasks(OfferID offerId, Collection<TaskInfo> tasks) {
    return launchTasks(singleton(offerId), tasks);
  }

  @Override
  @Deprecated
  public Status launchTasks(OfferID offerId, Collection<TaskInfo> tasks, Filters filters) {
    return launchTasks(singleton(offerId), tasks, filters);
  }

  @Override
  public Status launchTasks(Collection<OfferID> offerIds, Collection<TaskInfo> tasks) {
    return launchTasks(offerIds, tasks, Filters.getDefaultInstance());
  }

  @Override
  public Status launchTasks(Collection<OfferID> offerIds, Collection<TaskInfo> tasks, Filters filters) {
    Offer.Operation.Launch launch = Offer.Operation.Launch.newBuilder().addAllTaskInfos(tasks).build();
    Offer.Operation operation = Offer.Operation.newBuilder().setType(Offer.Operation.Type.LAUNCH).setLaunch(launch).build();
    return acceptOffers(offerIds, singleton(operation), filters);
  }

  @Override
  public Status acceptOffers(Collection<OfferID> offerIds, Collection<Offer.Operation> operations, Filters filters) {
    Wire body = new Wire().bytes(3, filters.toByteArray());
    offerIds.forEach(id -> body.bytes(1, id.toByteArray()));
    List<TaskInfo> tasks = new ArrayList<>();
    for (Offer.Operation operation : operations) {
      body.bytes(2, operation.toByteArray());
      boolean isGroup = operation.getType().name().equals("LAUNCH_GROUP");
      tasks.addAll(isGroup ? operation.getLaunchGroup().getTaskGroup().getTasksList() : operation.getLaunch().getTaskInfosList());
    }
    return life.ifRunning(() -> {
      if (isConnected) {
        send(Call.ACCEPT, body, why -> {
          Link.LOG.warning("the master refused ACCEPT with " + why);
          report(tasks, TaskState.TASK_ERROR, TaskStatus.Reason.REASON_TASK_INVALID, "The master refused the call with " + why);
        });
      } else {
        TaskState state = has(PARTITION_AWARE) ? TaskState.TASK_DROPPED : TaskState.TASK_LOST;
        report(tasks, state, TaskStatus.Reason.REASON_MASTER_DISCONNECTED, "Master disconnected");
      }
    });
  }

  @Override
  public Status declineOffer(OfferID offerId) {
    return declineOffer(offerId, Filters.getDefaultInstance());
  }

  @Override
  public Status declineOffer(OfferID offerId, Filters filters) {
    return call(Call.DECLINE, new Wire().bytes(1, offerId.toByteArray()).bytes(2, filters.toByteArray()));
  }

  @Override
  public Status killTask(TaskID taskId) {
    return call(Call.KILL, new Wire().bytes(1, taskId.toByteArray()));
  }

  @Override
  public Status reviveOffers() {
    return change(Call.REVIVE, emptyList(), suppressed::clear);
  }

  @Override
  public Status reviveOffers(Collection<String> roles) {
    return roles.isEmpty() ? life.status() : change(Call.REVIVE, roles, () -> suppressed.removeAll(roles));
  }

  @Override
  public Status suppressOffers() {
    return change(Call.SUPPRESS, emptyList(), () -> suppressed.addAll(roles()));
  }

  @Override
  public Status suppressOffers(Collection<String> roles) {
    return roles.isEmpty() ? life.status() : change(Call.SUPPRESS, roles, () -> {
      // The master ignores such a call with another role, but would refuse the next subscription.
      if (roles().containsAll(roles)) {
        suppressed.addAll(roles);
      }
    });
  }

  @Override
  public Status acknowledgeStatusUpdate(TaskStatus status) {
    if (implicitAcknowledgements) {
      throw new IllegalStateException("acknowledgeStatusUpdate needs a driver without implicit acknowledgements");
    }
    return acknowledge(status);
  }

  @Override
  public Status sendFrameworkMessage(ExecutorID executorId, SlaveID slaveId, byte[] data) {
    return call(Call.MESSAGE, new Wire().bytes(1, slaveId.toByteArray()).bytes(2, executorId.toByteArray()).bytes(3, data));
  }

  @Override
  public Status reconcileTasks(Collection<TaskStatus> statuses) {
    Wire body = new Wire();
    for (TaskStatus status : statuses) {
      Wire task = new Wire().bytes(1, status.getTaskId().toByteArray());
      body.message(1, status.hasSlaveId() ? task.bytes(2, status.getSlaveId().toByteArray()) : task);
    }
    return call(Call.RECONCILE, body);
  }

  @Override
  public Status updateFramework(FrameworkInfo frameworkInfo, Collection<String> suppressedRoles, OfferConstraints offerConstraints) {
    return update(frameworkInfo, suppressedRoles, offerConstraints.toByteArray());
  }

  @Override
  @Deprecated
  public Status updateFramework(FrameworkInfo frameworkInfo, Collection<String> suppressedRoles) {
    return update(frameworkInfo, suppressedRoles, new byte[0]);
  }

  private Status update(FrameworkInfo given, Collection<String> suppressedRoles, byte[] offerConstraints) {
    FrameworkInfo info = withDefaults(given);
    return life.ifRunning(() -> {
      if (!hasRegistered || !info.getId().getValue().equals(framework.getId().getValue())) {
        life.fail("updateFramework needs a registered framework, and its id in the FrameworkInfo");
        return;
      }
      framework = info;
      suppressed.clear();
      suppressed.addAll(suppressedRoles);
      constraints = offerConstraints;
      needsUpdate = true;
      sendUpdate();
    });
  }

  private void sendUpdate() {
    if (isConnected && needsUpdate) {
      needsUpdate = false;
      send(Call.UPDATE_FRAMEWORK, profile(), why -> life.fail("the master refused to update the framework with " + why));
    }
  }

  private Status change(Call call, Collection<String> roles, Runnable remember) {
    return life.ifRunning(() -> {
      remember.run();
      needsUpdate |= !isConnected;
      sendIfConnected(call, new Wire().strings(1, roles));
    });
  }

  /** Statuses from reconciliation and from the driver have no uuid, and need no acknowledgement. */
  private Status acknowledge(TaskStatus status) {
    byte[] uuid = Fields.of(status.toByteArray()).bytes(11);
    if (uuid.length == 0 || !status.hasSlaveId()) {
      return life.status();
    }
    Wire body = new Wire().bytes(1, status.getSlaveId().toByteArray()).bytes(2, status.getTaskId().toByteArray());
    return call(Call.ACKNOWLEDGE, body.bytes(3, uuid));
  }

  /**
   * Spark connects to its executors by their offers' host names, but those of `proffer dev` resolve only in containers.
   * Other frameworks keep the name, which their constraints may use.
   */
  private Offer withReachableHost(Offer offer) {
    if (!scheduler.getClass().getName().startsWith("org.apache.spark.")) {
      return offer;
    }
    String ip = offer.getUrl().getAddress().getIp();
    boolean isUnreachable = ip.startsWith("127.") && new InetSocketAddress(offer.getHostname(), 0).isUnresolved();
    return isUnreachable ? offer.toBuilder().setHostname(ip).build() : offer;
  }

  /** Reports the end of tasks that no master knows. */
  private void report(List<TaskInfo> tasks, TaskState state, TaskStatus.Reason reason, String message) {
    for (TaskInfo task : tasks) {
      TaskStatus status = TaskStatus.newBuilder().setTaskId(task.getTaskId()).setSlaveId(task.getSlaveId()).setState(state)
          .setSource(TaskStatus.Source.SOURCE_MASTER).setReason(reason).setMessage(message)
          .setTimestamp(System.currentTimeMillis() / 1e3).build();
      life.dispatch(() -> scheduler.statusUpdate(this, status));
    }
  }

  private Status call(Call call, Wire body) {
    return life.ifRunning(() -> sendIfConnected(call, body));
  }

  private void sendIfConnected(Call call, Wire body) {
    if (isConnected) {
      send(call, body);
    }
  }

  private void send(Call call, Wire body) {
    send(call, body, why -> Link.LOG.warning("the master refused " + call + " with " + why));
  }

  /** The masters recognize a repeated ACCEPT, and all other calls but MESSAGE are idempotent. */
  private void send(Call call, Wire body, Consumer<String> onRefusal) {
    life.link().send(encode(call, body), call != Call.MESSAGE, onRefusal);
  }

  private Wire encode(Call call, Wire body) {
    Wire wire = new Wire().number(2, call.type);
    if (framework.hasId()) {
      wire.bytes(1, framework.getId().toByteArray());
    }
    return body == null ? wire : wire.message(call.field, body);
  }

  /** The body of SUBSCRIBE and of UPDATE_FRAMEWORK. */
  private Wire profile() {
    return new Wire().bytes(1, framework.toByteArray()).strings(2, suppressed).bytes(3, constraints);
  }

  private boolean has(int capability) {
    return Fields.of(framework.toByteArray()).all(10).stream().anyMatch(one -> Fields.of(one).number(1) == capability);
  }

  @SuppressWarnings("deprecation")
  private Collection<String> roles() {
    if (!has(MULTI_ROLE)) {
      return singleton(framework.getRole());
    }
    // getRolesList returns a type of protobuf's.
    List<String> roles = new ArrayList<>();
    for (int index = 0; index < framework.getRolesCount(); index++) {
      roles.add(framework.getRoles(index));
    }
    return roles;
  }

  private Token token() {
    Token token = Token.find(secret);
    if (token == null && master.contains("https://")) {
      throw new IllegalArgumentException("https:// needs a token; set PROFFER_TOKEN, or give one as the credential's secret");
    }
    return token;
  }

  private static FrameworkInfo withDefaults(FrameworkInfo given) {
    FrameworkInfo.Builder info = given.toBuilder();
    if (given.getUser().isEmpty()) {
      info.setUser(System.getProperty("user.name"));
    }
    if (given.getId().getValue().isEmpty()) {
      info.clearId();
    }
    try {
      if (given.getHostname().isEmpty()) {
        info.setHostname(InetAddress.getLocalHost().getHostName());
      }
    } catch (UnknownHostException ignored) {
      // The name is only displayed.
    }
    return info.build();
  }

  private final class Events implements Link.Listener {
    private static final int SUBSCRIBED = 1;
    private static final int OFFERS = 2;
    private static final int RESCIND = 3;
    private static final int UPDATE = 4;
    private static final int MESSAGE = 5;
    private static final int FAILURE = 6;
    private static final int ERROR = 7;

    private final SchedulerDriver driver = MesosSchedulerDriver.this;

    @Override
    public byte[] subscription() {
      synchronized (life) {
        return encode(Call.SUBSCRIBE, profile()).toBytes();
      }
    }

    @Override
    public void event(Fields event) throws IOException {
      switch ((int) event.number(1)) {
        case SUBSCRIBED:
          subscribed(event.message(2));
          break;
        case OFFERS:
          List<Offer> offers = new ArrayList<>();
          for (byte[] offer : event.message(3).all(1)) {
            offers.add(withReachableHost(Offer.parseFrom(offer)));
          }
          life.dispatch(() -> scheduler.resourceOffers(driver, offers));
          break;
        case RESCIND:
          OfferID rescinded = OfferID.parseFrom(event.message(4).bytes(1));
          life.dispatch(() -> scheduler.offerRescinded(driver, rescinded));
          break;
        case UPDATE:
          TaskStatus status = TaskStatus.parseFrom(event.message(5).bytes(1));
          life.dispatch(() -> {
            scheduler.statusUpdate(driver, status);
            // Nothing is sent if the callback has ended the driver, so the next scheduler gets the status again.
            if (implicitAcknowledgements) {
              acknowledge(status);
            }
          });
          break;
        case MESSAGE:
          Fields message = event.message(6);
          SlaveID agent = SlaveID.parseFrom(message.bytes(1));
          ExecutorID sender = ExecutorID.parseFrom(message.bytes(2));
          life.dispatch(() -> scheduler.frameworkMessage(driver, sender, agent, message.bytes(3)));
          break;
        case FAILURE:
          failure(event.message(7));
          break;
        case ERROR:
          life.link().close();
          life.fail(event.message(8).string(1));
          break;
        default:
          // A heartbeat, or an event without a callback.
      }
    }

    private void subscribed(Fields event) throws IOException {
      FrameworkID id = FrameworkID.parseFrom(event.bytes(1));
      MasterInfo leader = MasterInfo.parseFrom(event.bytes(3));
      boolean isFirst;
      synchronized (life) {
        framework = framework.toBuilder().setId(id).build();
        isFirst = !hasRegistered;
        hasRegistered = true;
      }
      life.link().subscribed(Double.longBitsToDouble(event.number(2)));
      life.dispatch(() -> {
        life.ifRunning(() -> {
          isConnected = true;
          sendUpdate();
        });
        if (isFirst) {
          scheduler.registered(driver, id, leader);
        } else {
          scheduler.reregistered(driver, leader);
        }
      });
    }

    private void failure(Fields event) throws IOException {
      SlaveID agent = SlaveID.parseFrom(event.bytes(1));
      if (event.has(2)) {
        ExecutorID executor = ExecutorID.parseFrom(event.bytes(2));
        life.dispatch(() -> scheduler.executorLost(driver, executor, agent, (int) event.number(3)));
      } else {
        life.dispatch(() -> scheduler.slaveLost(driver, agent));
      }
    }

    @Override
    public void disconnected() {
      life.dispatch(() -> {
        life.ifRunning(() -> isConnected = false);
        scheduler.disconnected(driver);
      });
    }

    @Override
    public void refused(String message) {
      life.fail(message);
    }
  }
}
