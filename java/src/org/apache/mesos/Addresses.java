package org.apache.mesos;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.net.InetSocketAddress;
import java.nio.file.Files;
import java.nio.file.Paths;
import java.util.ArrayList;
import java.util.List;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/** Parses the addresses of masters, of redirects and of the agent. */
final class Addresses {
  private static final Pattern ADDRESS =
      Pattern.compile("(?:(?:https?:)?//|master@)?(\\[[\\p{XDigit}:.]+\\]|[\\w.-]+)(?::(\\d{1,5}))?(?:/[\\w/]*)?");
  private static final int PORT = 5050;

  private Addresses() {}

  /** Reads `HOST:PORT,HOST:PORT`, or `file://PATH` of a file with that text. Names are not resolved. */
  static List<InetSocketAddress> parse(String text) {
    if (text.startsWith("file://")) {
      try {
        text = new String(Files.readAllBytes(Paths.get(text.substring("file://".length()))), UTF_8);
      } catch (IOException error) {
        throw new IllegalArgumentException("cannot read the masters' addresses: " + error, error);
      }
    }
    if (text.trim().startsWith("zk://")) {
      throw new IllegalArgumentException("proffer does not use ZooKeeper; replace zk://... by HOST:PORT,HOST:PORT of the masters");
    }
    List<InetSocketAddress> addresses = new ArrayList<>();
    for (String one : text.split(",", -1)) {
      Matcher match = ADDRESS.matcher(one.trim());
      int port = !match.matches() ? 0 : match.group(2) == null ? PORT : Integer.parseInt(match.group(2));
      if (port < 1 || port > 65535) {
        throw new IllegalArgumentException("`" + one.trim() + "` is not a master's address; give HOST:PORT,HOST:PORT");
      }
      addresses.add(InetSocketAddress.createUnresolved(match.group(1), port));
    }
    return addresses;
  }
}
