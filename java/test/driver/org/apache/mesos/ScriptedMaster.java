package org.apache.mesos;

import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.Collections.singleton;
import static org.apache.mesos.Recorder.check;

import java.io.DataInputStream;
import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.util.ArrayList;
import java.util.List;
import org.apache.mesos.Protos.*;
import org.apache.mesos.Wire.Fields;
import org.apache.mesos.scheduler.Protos.OfferConstraints;

/** The faults that a real cluster cannot produce at a chosen moment. */
final class ScriptedMaster implements AutoCloseable {
  private final ServerSocket server = new ServerSocket(0, 50, InetAddress.getByName("127.0.0.1"));
  private final List<Socket> accepted = new ArrayList<>();
  private final Recorder recorder = new Recorder();
  private final SchedulerDriver driver;
  private Socket last;

  private ScriptedMaster() throws IOException {
    server.setSoTimeout(120_000);
    driver = new MesosSchedulerDriver(recorder, DriverTest.info("scripted").build(), "127.0.0.1:" + server.getLocalPort());
    driver.start();
  }

  static void silentStreamIsReplaced() throws Exception {
    try (ScriptedMaster master = new ScriptedMaster()) {
      check(!master.subscribe(0.05).has(1), "the first subscription has no id");
      master.recorder.await("disconnected");
      master.launch("early");
      master.recorder.await("early TASK_LOST REASON_MASTER_DISCONNECTED");
      master.driver.suppressOffers();
      check(master.subscribe(1000).message(1).string(1).equals("id"), "the second one has the id");
      master.recorder.await("reregistered");
      check(master.accept().message(19).string(2).equals("*"), "the new leader learns of the suppressed role");
    }
  }

  static void unansweredLaunchIsRepeatedAndRefusedOneIsReported() throws Exception {
    try (ScriptedMaster master = new ScriptedMaster()) {
      master.subscribe(1000);
      Socket stream = master.last;
      master.recorder.await("registered");
      master.launch("t");
      check(master.accept().has(4), "ACCEPT");
      stream.close();
      master.subscribe(1000);
      check(master.accept().has(4), "ACCEPT at the next leader");
      master.write("HTTP/1.1 503 Busy\r\nContent-Length: 0\r\n\r\n".getBytes(UTF_8));
      check(master.accept().has(4), "ACCEPT after 503");
      master.write("HTTP/1.1 413 Large\r\nContent-Length: 9\r\n\r\ntoo large".getBytes(UTF_8));
      check(master.recorder.await("t TASK_ERROR").endsWith("413: too large"), master.recorder.events);
    }
  }

  static void stopWhileDisconnectedSendsNoTeardown() throws Exception {
    try (ScriptedMaster master = new ScriptedMaster()) {
      master.subscribe(0.05);
      master.recorder.await("disconnected");
      DriverTest.LOGGED.clear();
      check(master.driver.stop() == Status.DRIVER_STOPPED, "stopped");
      check(!DriverTest.LOGGED.toString().contains("unanswered calls"), DriverTest.LOGGED);
    }
  }

  /** Needs the jar of Mesos 1.11. */
  static void offerConstraintsAreSent() throws Exception {
    try (ScriptedMaster master = new ScriptedMaster()) {
      master.subscribe(1000);
      master.recorder.await("registered");
      OfferConstraints.RoleConstraints any = OfferConstraints.RoleConstraints.getDefaultInstance();
      OfferConstraints constraints = OfferConstraints.newBuilder().putRoleConstraints("web", any).build();
      master.driver.updateFramework(DriverTest.info("scripted").setId(master.recorder.id).build(), singleton("*"), constraints);
      check(master.accept().message(19).message(3).message(1).string(1).equals("web"), "the constraints");
    }
  }

  private void launch(String id) {
    TaskInfo task = Recorder.task(id, "true").setSlaveId(SlaveID.newBuilder().setValue("agent")).build();
    driver.launchTasks(singleton(OfferID.newBuilder().setValue("offer").build()), singleton(task));
  }

  /** Reads the first call of the next connection. */
  private Fields accept() throws IOException {
    last = server.accept();
    accepted.add(last);
    DataInputStream in = new DataInputStream(last.getInputStream());
    StringBuilder head = new StringBuilder();
    while (head.indexOf("\r\n\r\n") < 0) {
      head.append((char) in.readByte());
    }
    byte[] body = new byte[Integer.parseInt(head.toString().replaceAll("(?s).*Content-Length: (\\d+).*", "$1"))];
    in.readFully(body);
    return new Fields(body);
  }

  private Fields subscribe(double heartbeatSeconds) throws IOException {
    Fields call = accept();
    check(call.has(3), "SUBSCRIBE");
    byte[] interval = ByteBuffer.allocate(9).order(ByteOrder.LITTLE_ENDIAN).put((byte) 0x11).putDouble(heartbeatSeconds).array();
    Wire subscribed = new Wire().message(1, new Wire().strings(1, singleton("id"))).merge(interval);
    subscribed.bytes(3, MasterInfo.newBuilder().setId("m").setIp(0).setPort(1).build().toByteArray());
    byte[] event = new Wire().number(1, 1).message(2, subscribed).toBytes();
    write("HTTP/1.1 200 OK\r\nMesos-Stream-Id: s\r\nTransfer-Encoding: chunked\r\n\r\n".getBytes(UTF_8));
    // A record need not be one chunk.
    for (byte next : new Wire().merge((event.length + "\n").getBytes(UTF_8)).merge(event).toBytes()) {
      write(new byte[] {'1', '\r', '\n', next, '\r', '\n'});
    }
    return call;
  }

  private void write(byte[] bytes) throws IOException {
    last.getOutputStream().write(bytes);
  }

  @Override
  public void close() throws IOException {
    driver.abort();
    for (Socket socket : accepted) {
      socket.close();
    }
    server.close();
  }
}
