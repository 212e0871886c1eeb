package org.apache.mesos;

import static org.apache.mesos.Recorder.check;

import java.lang.reflect.Method;

/** Tests the drivers with the Mesos jar on the class path, without a cluster. The arguments are steps, whose order matters. */
final class JarTest {
  public static void main(String[] steps) throws Exception {
    DriverTest.recordLog();
    for (String step : steps) {
      switch (step) {
        case "reflect":
          reflect(MesosSchedulerDriver.class);
          reflect(MesosExecutorDriver.class);
          break;
        case "launch":
          ScriptedMaster.unansweredLaunchIsRepeatedAndRefusedOneIsReported();
          break;
        case "constrain":
          ScriptedMaster.offerConstraintsAreSent();
          break;
        case "warned":
          checkRemedy(DriverTest.LOGGED.remove(0));
          break;
        case "refused":
          refused(() -> new MesosSchedulerDriver(new Recorder(), DriverTest.info("old").build(), "127.0.0.1"));
          refused(() -> new MesosExecutorDriver(new EchoExecutor()));
          break;
        default:
          check(false, "unknown step " + step);
      }
    }
    check(!DriverTest.LOGGED.toString().contains("is older"), DriverTest.LOGGED);
  }

  /** What dependency injection, mocks and dynamic languages do. It does not initialize the class. */
  private static void reflect(Class<?> driver) throws Exception {
    driver.getMethods();
    driver.getDeclaredMethods();
    driver.getDeclaredConstructors();
    driver.getDeclaredFields();
    for (Method method : driver.getInterfaces()[0].getMethods()) {
      driver.getDeclaredMethod(method.getName(), method.getParameterTypes());
    }
  }

  private static void refused(Runnable create) {
    try {
      create.run();
      check(false, "the jar is accepted");
    } catch (LinkageError error) {
      checkRemedy(error.getMessage());
    }
  }

  private static void checkRemedy(String message) {
    check(message.matches(".*mesos-0\\..* is older; put org.apache.mesos:mesos:1.11.0 .*"), message);
  }
}
