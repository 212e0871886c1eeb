package org.apache.mesos;

import java.util.Objects;

/** Replaces the class that loads libmesos. The drivers need no native library, so it loads nothing. */
public class MesosNativeLibrary {
  /** The version of Mesos whose behaviour the drivers have. */
  public static final String VERSION = "1.11.0";

  /** A version of Mesos. */
  public static class Version implements Comparable<Version> {
    public final long major;
    public final long minor;
    public final long patch;

    public Version(long major, long minor, long patch) {
      if (major < 0 || minor < 0 || patch < 0) {
        throw new IllegalArgumentException("a version has no negative numbers");
      }
      this.major = major;
      this.minor = minor;
      this.patch = patch;
    }

    public Version(long major, long minor) {
      this(major, minor, 0);
    }

    public Version(long major) {
      this(major, 0, 0);
    }

    @Override
    public int compareTo(Version other) {
      int order = Long.compare(major, other.major);
      order = order != 0 ? order : Long.compare(minor, other.minor);
      return order != 0 ? order : Long.compare(patch, other.patch);
    }

    public boolean before(Version other) {
      return compareTo(other) < 0;
    }

    public boolean after(Version other) {
      return compareTo(other) > 0;
    }

    public boolean equals(Version other) {
      return other != null && compareTo(other) == 0;
    }

    @Override
    public boolean equals(Object other) {
      return other instanceof Version && equals((Version) other);
    }

    @Override
    public int hashCode() {
      return Objects.hash(major, minor, patch);
    }

    @Override
    public String toString() {
      return major + "." + minor + "." + patch;
    }
  }

  public static void load(String path) {}

  public static void load() {}

  public static Version version() {
    return new Version(1, 11, 0);
  }
}
