package org.apache.mesos;

import static java.nio.charset.StandardCharsets.UTF_8;

import org.apache.mesos.Protos.*;

/** Echoes messages. When its task is killed, it exits with 7 immediately after the last status. */
final class EchoExecutor implements Executor {
  private String framework;

  public static void main(String[] args) {
    Runtime.getRuntime().halt(new MesosExecutorDriver(new EchoExecutor()).run() == Status.DRIVER_STOPPED ? 7 : 1);
  }

  @Override
  public void registered(ExecutorDriver driver, ExecutorInfo executor, FrameworkInfo framework, SlaveInfo agent) {
    this.framework = framework.getName();
  }

  @Override
  public void launchTask(ExecutorDriver driver, TaskInfo task) {
    TaskStatus.Builder status = TaskStatus.newBuilder().setTaskId(task.getTaskId()).setState(TaskState.TASK_RUNNING);
    driver.sendStatusUpdate(status.setMessage("for " + framework).build());
  }

  @Override
  public void killTask(ExecutorDriver driver, TaskID task) {
    driver.sendStatusUpdate(TaskStatus.newBuilder().setTaskId(task).setState(TaskState.TASK_KILLED).setMessage("by echo").build());
    driver.stop();
  }

  @Override
  public void frameworkMessage(ExecutorDriver driver, byte[] data) {
    driver.sendFrameworkMessage(("re: " + new String(data, UTF_8)).getBytes(UTF_8));
  }

  @Override
  public void shutdown(ExecutorDriver driver) {
    driver.stop();
  }

  @Override
  public void reregistered(ExecutorDriver driver, SlaveInfo agent) {}

  @Override
  public void disconnected(ExecutorDriver driver) {}

  @Override
  public void error(ExecutorDriver driver, String message) {}
}
