package org.apache.mesos;

import static java.nio.charset.StandardCharsets.ISO_8859_1;
import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.Arrays.asList;
import static java.util.Collections.emptyList;
import static java.util.Collections.singleton;
import static org.apache.mesos.Recorder.check;
import static org.apache.mesos.Recorder.task;
import static org.apache.mesos.Recorder.until;

import java.io.BufferedReader;
import java.io.ByteArrayInputStream;
import java.io.File;
import java.io.IOException;
import java.io.InputStreamReader;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.nio.file.FileSystem;
import java.nio.file.FileSystems;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.Paths;
import java.security.cert.Certificate;
import java.security.cert.CertificateException;
import java.security.cert.CertificateFactory;
import java.security.cert.X509Certificate;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.logging.Handler;
import java.util.logging.LogRecord;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import javax.net.ssl.SSLSocket;
import org.apache.mesos.Protos.*;

/** Tests the drivers against `proffer dev`. Usage: DriverTest PROFFER secured|insecure|fenzo, with the drivers first on the class path. */
final class DriverTest {
  private static final String CLASS_PATH = System.getProperty("java.class.path");
  private static final String JAVA = Paths.get(System.getProperty("java.home"), "bin", "java").toString();
  static final List<String> LOGGED = new CopyOnWriteArrayList<>();

  private static String proffer;
  private static Path dir;
  private static String masters;
  private static String token = "";

  private interface Case {
    void run() throws Exception;
  }

  public static void main(String[] args) throws Exception {
    proffer = args[0];
    boolean isSecured = args[1].equals("secured");
    recordLog();
    if (args[1].equals("fenzo")) {
      withCluster(asList("--agents=2"), () -> run("Fenzo", DriverTest::fenzo));
      return;
    }
    // With one master, no election on a busy machine can drop a call.
    withCluster(isSecured ? asList("--secure") : emptyList(), () -> {
      run("the jar", DriverTest::jar);
      run("wrong settings", DriverTest::wrongSettings);
      run("tasks", DriverTest::tasks);
      run("acknowledgements and failover", DriverTest::acknowledgements);
      run("executor", DriverTest::executor);
      run("silent stream", ScriptedMaster::silentStreamIsReplaced);
      run("unanswered launch", ScriptedMaster::unansweredLaunchIsRepeatedAndRefusedOneIsReported);
      run("stop while disconnected", ScriptedMaster::stopWhileDisconnectedSendsNoTeardown);
      if (isSecured) {
        run("roles", DriverTest::roles);
        run("wrong tokens", DriverTest::wrongTokens);
        run("certificates", DriverTest::certificates);
      }
    });
    if (isSecured) {
      withCluster(asList("--secure", "--masters=3"), () -> run("leader kill", DriverTest::leaderKill));
    }
  }

  private static void withCluster(List<String> flags, Case tests) throws Exception {
    dir = Files.createTempDirectory("proffer-java-");
    dir.toFile().setExecutable(true, false);
    List<String> command = new ArrayList<>(asList(proffer, "dev", "--quiet", "--no-services", "--containerizer=process"));
    command.addAll(asList("--dir=" + dir.resolve("dev"), "--port=" + freePorts()));
    command.add("--agent-flag=--resources=cpus:16;mem:16GiB;disk:1GiB;ports:[31000-31099]");
    command.addAll(flags);
    if (System.getProperty("user.name").equals("root")) {
      // The user nobody may be unable to read the class path.
      command.addAll(asList("--agent-flag=--task-users=root", "--agent-flag=--attributes=mesos_root_user:root"));
    }
    Process dev = new ProcessBuilder(command).redirectError(ProcessBuilder.Redirect.INHERIT).start();
    try {
      BufferedReader out = new BufferedReader(new InputStreamReader(dev.getInputStream(), UTF_8));
      masters = find("ready master=(\\S+)", out.readLine());
      token = flags.contains("--secure") ? find("PROFFER_TOKEN=(\\S+)", out.readLine()) : "";
      tests.run();
    } finally {
      dev.destroy();
      dev.waitFor();
      new ProcessBuilder("rm", "-rf", dir.toString()).start().waitFor();
    }
  }

  /** Applications relocate protobuf, as Flink does. */
  private static void jar() throws Exception {
    Path jar = Paths.get(CLASS_PATH.split(File.pathSeparator)[0]);
    try (FileSystem files = FileSystems.newFileSystem(jar, (ClassLoader) null)) {
      for (Path file : Files.newDirectoryStream(files.getPath("org/apache/mesos"), "*.class")) {
        byte[] bytes = Files.readAllBytes(file);
        check(bytes[7] == 52 && !new String(bytes, ISO_8859_1).contains("/protobuf/"), file);
      }
    }
    MesosNativeLibrary.load("/no/libmesos.so");
    check(MesosNativeLibrary.version().after(new MesosNativeLibrary.Version(1, 10, 3)), "the version");
  }

  private static void wrongSettings() throws Exception {
    refused("zk://127.0.0.1:1/mesos", token, info("x"), "does not use ZooKeeper");
    refused("127.0.0.1:port", token, info("x"), "is not a master's address");
    refused("file://" + dir.resolve("absent"), token, info("x"), "cannot read");
    refused("https://" + masters, "an old password", info("x"), "needs a token");
    check(new MesosExecutorDriver(new EchoExecutor()).run() == Status.DRIVER_ABORTED, "an executor without an agent");
  }

  private static void wrongTokens() throws Exception {
    refused(masters, "", info("x"), "set PROFFER_TOKEN");
    refused(masters, token.substring(0, token.length() - 1), info("x"), "mistyped");
    refused(masters, withPart(2), info("x"), "status 401");
    Recorder recorder = new Recorder();
    SchedulerDriver driver = new MesosSchedulerDriver(recorder, info("x").build(), masters, credential(withPart(3)));
    driver.start();
    until("a warning", () -> LOGGED.toString().contains("not from the cluster that issued the token"));
    check(driver.stop() == Status.DRIVER_STOPPED && recorder.events.isEmpty(), recorder.events);
    check(!LOGGED.toString().contains(token.split("_")[2]), "the log has the secret");
  }

  /** The pinned CA's certificate is public, so showing it proves nothing. */
  private static void certificates() throws Exception {
    Token trust = Token.find(token);
    X509Certificate[] chain;
    try (Socket plain = new Socket("127.0.0.1", Addresses.parse(masters).get(0).getPort())) {
      Certificate[] shown = ((SSLSocket) trust.handshake(plain)).getSession().getPeerCertificates();
      chain = Arrays.copyOf(shown, shown.length, X509Certificate[].class);
    }
    trust.checkServerTrusted(chain, "UNKNOWN");
    byte[] changed = new String(chain[0].getEncoded(), ISO_8859_1).replace("master 1", "master 9").getBytes(ISO_8859_1);
    chain[0] = (X509Certificate) CertificateFactory.getInstance("X.509").generateCertificate(new ByteArrayInputStream(changed));
    try {
      trust.checkServerTrusted(chain, "UNKNOWN");
      check(false, "a certificate that the CA did not sign is trusted");
    } catch (CertificateException expected) {
      check(expected.getMessage().contains("is not valid"), expected);
    }
  }

  private static void tasks() throws Exception {
    Recorder recorder = new Recorder();
    Path file = Files.write(dir.resolve("masters"), singleton(masters));
    SchedulerDriver driver = new MesosSchedulerDriver(recorder, info("tasks").build(), "file://" + file, credential(token));
    check(driver.reviveOffers() == Status.DRIVER_NOT_STARTED && driver.join() == Status.DRIVER_NOT_STARTED, "not started");
    CompletableFuture<Status> ended = CompletableFuture.supplyAsync(driver::run);
    recorder.launch(task("fails", "exit 3"));
    recorder.launch(task("sleeps", "sleep 3600"));
    recorder.await("fails TASK_FAILED");
    TaskStatus running = recorder.status("sleeps", TaskState.TASK_RUNNING);
    driver.reconcileTasks(asList(running, running.toBuilder().setTaskId(TaskID.newBuilder().setValue("unknown")).build()));
    recorder.await("sleeps TASK_RUNNING REASON_RECONCILIATION");
    recorder.await("unknown TASK_LOST");
    // A task id can be used again only after its last status is acknowledged.
    recorder.launch(task("fails", "true"));
    recorder.await("fails TASK_FINISHED");
    driver.killTask(running.getTaskId());
    recorder.await("sleeps TASK_KILLED");
    recorder.hook = event -> driver.stop();
    check(ended.get() == Status.DRIVER_STOPPED && driver.start() == Status.DRIVER_STOPPED, "stopped from a callback");
    check(!recorder.overlapped, "callbacks overlapped");
    refused(masters, token, info("tasks").setId(recorder.id), "Framework has been removed");
  }

  private static void acknowledgements() throws Exception {
    Recorder first = new Recorder();
    first.hook = event -> check(!event.startsWith("once TASK_FINISHED"), "this exception is expected");
    first.launch(task("once", "true"));
    SchedulerDriver crashed = start(first, info("ack"), masters, true);
    check(crashed.join() == Status.DRIVER_ABORTED, "an exception aborts the driver");
    check(crashed.stop(true) == Status.DRIVER_ABORTED, "stop reports the abort");

    FrameworkInfo.Builder again = info("ack").setId(first.id);
    Recorder second = new Recorder();
    SchedulerDriver replaced = start(second, again, masters, false);
    second.await("once TASK_FINISHED");
    barrier(second, replaced);
    Recorder third = new Recorder();
    SchedulerDriver explicit = start(third, again, masters, false);
    second.await("error Framework failed over");
    check(replaced.join() == Status.DRIVER_ABORTED && replaced.stop() == Status.DRIVER_ABORTED, "the replaced driver");
    explicit.acknowledgeStatusUpdate(third.status("once", TaskState.TASK_FINISHED));
    barrier(third, explicit);
    explicit.stop(true);

    Recorder fourth = new Recorder();
    SchedulerDriver last = start(fourth, again, masters, true);
    fourth.await("registered");
    barrier(fourth, last);
    check(fourth.count("once") == 0, fourth.events);
    last.stop();
  }

  private static void executor() throws Exception {
    Recorder recorder = new Recorder();
    SchedulerDriver driver = start(recorder, info("talk"), masters, true);
    CommandInfo.Builder command = CommandInfo.newBuilder().setShell(false).setValue(JAVA);
    command.addAllArguments(asList(JAVA, "-Xmx64m", "-XX:TieredStopAtLevel=1", "-cp", CLASS_PATH, EchoExecutor.class.getName()));
    ExecutorID echo = ExecutorID.newBuilder().setValue("echo").build();
    ExecutorInfo.Builder executor = ExecutorInfo.newBuilder().setExecutorId(echo).setCommand(command);
    recorder.launch(task("t").setExecutor(executor.addResources(Recorder.scalar("mem", 512))));
    TaskStatus running = recorder.status("t", TaskState.TASK_RUNNING);
    check(running.getMessage().equals("for talk"), running);
    driver.sendFrameworkMessage(echo, running.getSlaveId(), "hello".getBytes(UTF_8));
    recorder.await("message from echo: re: hello");
    driver.killTask(running.getTaskId());
    check(recorder.await("t TASK_KILLED").endsWith("by echo"), recorder.events);
    recorder.await("lost executor echo " + (7 << 8));
    driver.stop();
  }

  /** Needs the jar of Mesos 1.11. */
  @SuppressWarnings("deprecation")
  private static void roles() throws Exception {
    refused(masters, token, info("x").addRoles("a"), "MULTI_ROLE");
    Recorder recorder = new Recorder();
    FrameworkInfo.Builder info = info("roles").addRoles("a").addRoles("b");
    info.addCapabilitiesBuilder().setType(FrameworkInfo.Capability.Type.MULTI_ROLE);
    SchedulerDriver driver = new MesosSchedulerDriver(recorder, info.build(), singleton("a"), masters, true, credential(token));
    driver.start();
    until("offers", () -> recorder.count("offer b") > 2);
    check(recorder.count("offer a") == 0, recorder.events);
    driver.suppressOffers(singleton("b"));
    driver.reviveOffers(singleton("a"));
    recorder.await("offer a");
    driver.updateFramework(info.setId(recorder.id).addRoles("c").build(), asList("a", "b"));
    recorder.await("offer c");
    driver.updateFramework(info.setPrincipal("other").build(), emptyList());
    check(recorder.await("error").contains("principal"), recorder.events);
    check(driver.stop() == Status.DRIVER_ABORTED, "aborted");
  }

  /** The sample in Fenzo's jar. It exits when its 50 tasks have ended, however they did. */
  private static void fenzo() throws Exception {
    Path log = dir.resolve("fenzo.log");
    ProcessBuilder command = new ProcessBuilder(JAVA, "-cp", CLASS_PATH, "com.netflix.fenzo.samples.TaskGenerator", masters);
    Process sample = command.redirectErrorStream(true).redirectOutput(log.toFile()).start();
    try {
      until("the sample's exit", () -> !sample.isAlive());
      long finished = Files.readAllLines(log).stream().filter(line -> line.endsWith("TASK_FINISHED")).distinct().count();
      check(sample.exitValue() == 0 && finished == 50, finished + " tasks finished");
    } finally {
      sample.destroyForcibly();
      Files.readAllLines(log).stream().filter(line -> !line.startsWith("result=")).distinct().forEach(System.out::println);
    }
  }

  private static void leaderKill() throws Exception {
    Recorder probe = new Recorder();
    SchedulerDriver driver = start(probe, info("probe"), masters, true);
    probe.await("registered");
    driver.stop();
    String follower = asList(masters.split(",")).stream().filter(it -> !it.endsWith(":" + probe.leader.getPort())).findFirst().get();

    Recorder recorder = new Recorder();
    driver = start(recorder, info("survivor"), follower, true);
    recorder.launch(task("before", "sleep 3600"));
    recorder.await("before TASK_RUNNING");
    String daemons = new String(Files.readAllBytes(dir.resolve("dev/cluster.json")), UTF_8);
    String pid = find(":" + recorder.leader.getPort() + "\",\\s*\"pid\": (\\d+)", daemons);
    new ProcessBuilder("sh", "-c", "kill -9 " + pid).start().waitFor();
    recorder.await("reregistered");
    check(recorder.count("registered") == 1 && recorder.count("disconnected") > 0, recorder.events);
    recorder.launch(task("after", "true"));
    recorder.await("after TASK_FINISHED");
    reconcileUntil(recorder, driver, "before", "before TASK_RUNNING REASON_RECONCILIATION");
    driver.stop();
  }

  /** Returns once the master has handled all earlier calls, and the scheduler all earlier events. */
  private static void barrier(Recorder recorder, SchedulerDriver driver) throws Exception {
    reconcileUntil(recorder, driver, "barrier", "barrier");
  }

  private static void reconcileUntil(Recorder recorder, SchedulerDriver driver, String task, String event) throws Exception {
    TaskStatus status = TaskStatus.newBuilder().setTaskId(TaskID.newBuilder().setValue(task)).setState(TaskState.TASK_RUNNING).build();
    until(event, () -> driver.reconcileTasks(singleton(status)) == Status.DRIVER_RUNNING && recorder.count(event) > 0);
  }

  private static void refused(String master, String secret, FrameworkInfo.Builder info, String expected) throws Exception {
    Recorder recorder = new Recorder();
    SchedulerDriver driver = new MesosSchedulerDriver(recorder, info.build(), master, credential(secret));
    driver.start();
    check(recorder.await("error").contains(expected), recorder.events);
    check(driver.join() == Status.DRIVER_ABORTED, expected);
  }

  static FrameworkInfo.Builder info(String name) {
    return FrameworkInfo.newBuilder().setName(name).setUser("").setFailoverTimeout(600);
  }

  private static SchedulerDriver start(Recorder recorder, FrameworkInfo.Builder info, String master, boolean implicit) {
    SchedulerDriver driver = new MesosSchedulerDriver(recorder, info.build(), master, implicit, credential(token));
    check(driver.start() == Status.DRIVER_RUNNING, recorder.events);
    return driver;
  }

  private static Credential credential(String secret) {
    return Credential.newBuilder().setPrincipal("any").setSecret(secret).build();
  }

  /** The token with another secret (2) or pin (3), and a valid checksum. */
  private static String withPart(int index) {
    String[] parts = token.split("_");
    parts[index] = parts[index].replaceAll(".", "a");
    String body = String.join("_", asList(parts).subList(0, 4));
    return body + "_" + Token.checksum(body);
  }

  private static void run(String name, Case test) throws Exception {
    long start = System.nanoTime();
    System.out.println("running: " + name);
    test.run();
    System.out.println("ok: " + name + " (" + (System.nanoTime() - start) / 1_000_000 + " ms)");
  }

  private static String find(String pattern, String text) {
    Matcher match = Pattern.compile(pattern).matcher(String.valueOf(text));
    check(match.find(), "no " + pattern + " in " + text);
    return match.group(1);
  }

  /** The first of 20 free ports, below those of other tests, of tasks and of outgoing connections. */
  private static int freePorts() {
    for (int first = 19_000 + 20 * (int) (Math.random() * 25); ; first += 20) {
      try {
        for (int port = first; port < first + 20; port++) {
          new ServerSocket(port, 1, InetAddress.getByName("127.0.0.1")).close();
        }
        return first;
      } catch (IOException taken) {
        check(first < 20_000, taken);
      }
    }
  }

  static void recordLog() {
    Link.LOG.addHandler(new Handler() {
      @Override
      public void publish(LogRecord record) {
        LOGGED.add(record.getMessage());
      }

      @Override
      public void flush() {}

      @Override
      public void close() {}
    });
  }
}
