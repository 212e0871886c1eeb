package org.apache.mesos.scheduler;

import java.io.ByteArrayOutputStream;
import java.io.DataOutputStream;
import java.io.IOException;
import java.io.InputStream;
import java.lang.invoke.MethodHandles;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.net.URL;
import java.util.Collections;
import java.util.List;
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
   * <p>Reflection may precede all code of ours, so the build copies the class into the drivers' jar. That copy needs protobuf 3
   * in its usual package. This method therefore preempts it, with the application's own class or else with an empty one.
   */
  public static void defineOfferConstraints() {
    boolean hasOwn = MesosJar.class.getResource("/" + CONSTRAINTS + "$Builder.class") != null;
    for (String name : new String[] {CONSTRAINTS + "OrBuilder", CONSTRAINTS}) {
      try {
        List<URL> copies = Collections.list(MesosJar.class.getClassLoader().getResources(name + ".class"));
        if (copies.size() > (hasOwn ? 1 : 0)) {
          define(hasOwn ? read(copies.get(1)) : emptyInterface(name));
        }
      } catch (IOException | ReflectiveOperationException | RuntimeException error) {
        // Usually the copy is loaded already.
        LOG.log(Level.FINE, "cannot define " + name, error);
      }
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

  private static byte[] read(URL file) throws IOException {
    ByteArrayOutputStream bytes = new ByteArrayOutputStream();
    try (InputStream in = file.openStream()) {
      byte[] buffer = new byte[8192];
      for (int length; (length = in.read(buffer)) >= 0; ) {
        bytes.write(buffer, 0, length);
      }
    }
    return bytes.toByteArray();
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
