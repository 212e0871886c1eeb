package org.apache.mesos.scheduler;

import java.io.ByteArrayOutputStream;
import java.io.DataOutputStream;
import java.io.IOException;
import java.lang.invoke.MethodHandles;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.util.logging.Level;
import java.util.logging.Logger;

/** Adapts the drivers to the application's Mesos jar. Not an API: it is here because a class can define others only in its package. */
public final class MesosJar {
  private static final Logger LOG = Logger.getLogger("org.apache.mesos");
  private static final String CONSTRAINTS = "org/apache/mesos/scheduler/Protos$OfferConstraints";

  private MesosJar() {}

  /** Throws a LinkageError for a jar that cannot work. The last ones before Mesos 1.0 mostly do, and get a warning. */
  public static void checkVersion() {
    if (getter("TaskInfo", "hasKillPolicy") != null) {
      return;
    }
    String message = "proffer's drivers need the jar of Mesos 1.0 or later, but " + MesosJar.class.getResource("/org/apache/mesos/Protos.class")
        + " is older; put org.apache.mesos:mesos:1.11.0 and com.google.protobuf:protobuf-java:3.5.0 from Maven on the class path,"
        + " directly after proffer-mesos.jar";
    if (getter("Credential", "getSecret") != String.class) {
      throw new LinkageError(message);
    }
    LOG.warning(message);
  }

  /**
   * Makes OfferConstraints loadable. Only Mesos 1.11 has it, but `updateFramework` must name it, and reflection loads the
   * parameter types of all methods.
   *
   * <p>The drivers' jar cannot contain the class: it would hide that of an application with a relocated protobuf.
   */
  public static void defineOfferConstraints() {
    try {
      if (MesosJar.class.getResource("/" + CONSTRAINTS + ".class") == null) {
        define(emptyInterface(CONSTRAINTS));
      }
    } catch (IOException | ReflectiveOperationException | RuntimeException error) {
      LOG.log(Level.FINE, "cannot define " + CONSTRAINTS, error);
    }
  }

  /** The type that a method of a Mesos message returns, or null if there is none. */
  private static Class<?> getter(String message, String method) {
    try {
      return Class.forName("org.apache.mesos.Protos$" + message + "OrBuilder").getMethod(method).getReturnType();
    } catch (ReflectiveOperationException absent) {
      return null;
    }
  }

  private static void define(byte[] code) throws ReflectiveOperationException {
    try {
      MethodHandles.Lookup.class.getMethod("defineClass", byte[].class).invoke(MethodHandles.lookup(), code);
    } catch (NoSuchMethodException onJava8) {
      Method define = ClassLoader.class.getDeclaredMethod("defineClass", String.class, byte[].class, int.class, int.class);
      define.setAccessible(true);
      define.invoke(MesosJar.class.getClassLoader(), null, code, 0, code.length);
    }
  }

  /** A class file for Java 8, as in chapter 4 of the JVM specification. */
  private static byte[] emptyInterface(String name) throws IOException {
    ByteArrayOutputStream bytes = new ByteArrayOutputStream();
    DataOutputStream out = new DataOutputStream(bytes);
    out.writeInt(0xcafebabe);
    out.writeInt(52);
    // Constants 1 and 2 are names, and 3 and 4 are the classes with those names.
    out.writeShort(5);
    for (String text : new String[] {name, "java/lang/Object"}) {
      out.writeByte(1);
      out.writeUTF(text);
    }
    out.write(new byte[] {7, 0, 1, 7, 0, 2});
    // The flags, the class, its superclass, and no interfaces, fields, methods or attributes.
    for (int word : new int[] {Modifier.PUBLIC | Modifier.INTERFACE | Modifier.ABSTRACT, 3, 4, 0, 0, 0, 0}) {
      out.writeShort(word);
    }
    return bytes.toByteArray();
  }
}
