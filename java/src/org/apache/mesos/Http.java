package org.apache.mesos;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.BufferedInputStream;
import java.io.BufferedOutputStream;
import java.io.ByteArrayOutputStream;
import java.io.DataInputStream;
import java.io.EOFException;
import java.io.IOException;
import java.io.InputStream;
import java.io.OutputStream;
import java.net.InetSocketAddress;
import java.net.Proxy;
import java.net.Socket;
import java.util.Map;
import java.util.TreeMap;

/**
 * One HTTP/1.1 connection, which reads as the body of its last response. Any thread may close it.
 *
 * <p>Java 8's HttpURLConnection repeats a POST on its own, cannot be closed during a read, and obeys the application's
 * global proxy and authenticator.
 */
final class Http extends InputStream {
  private static final int TIMEOUT_MS = 10_000;
  private static final int LINE_MAX = 8 << 10;
  private static final int RECORD_MAX = 64 << 20;

  final InetSocketAddress address;
  private final Token token;
  private final Socket socket = new Socket(Proxy.NO_PROXY);
  private final Map<String, String> headers = new TreeMap<>(String.CASE_INSENSITIVE_ORDER);
  private InputStream in;
  private OutputStream out;
  /** What is left of the current chunk, or of a body without chunks. */
  private int left;
  private boolean hasChunks;

  Http(InetSocketAddress address, Token token) {
    this.address = address;
    this.token = token;
  }

  /** Sends a call, and returns the status of the response. The previous body must have been read. */
  int post(String path, String streamId, byte[] body) throws IOException {
    if (in == null) {
      socket.setTcpNoDelay(true);
      socket.setSoTimeout(TIMEOUT_MS);
      socket.connect(address, TIMEOUT_MS);
      Socket stream = token == null ? socket : token.handshake(socket);
      in = new BufferedInputStream(stream.getInputStream());
      out = new BufferedOutputStream(stream.getOutputStream());
    }
    String head = "POST " + path + " HTTP/1.1\r\nHost: " + this
        + "\r\nContent-Type: application/x-protobuf\r\nAccept: application/x-protobuf\r\nContent-Length: " + body.length
        + (token == null ? "" : "\r\nAuthorization: Bearer " + token.text)
        + (streamId == null ? "" : "\r\nMesos-Stream-Id: " + streamId) + "\r\n\r\n";
    out.write(head.getBytes(UTF_8));
    out.write(body);
    out.flush();
    String status = line(in);
    if (!status.matches("HTTP/1\\.[01] \\d{3}.*")) {
      throw new IOException("the response is not HTTP");
    }
    headers.clear();
    for (String line = line(in); !line.isEmpty(); line = line(in)) {
      String[] parts = line.split(":", 2);
      headers.put(parts[0], parts[parts.length - 1].trim());
    }
    hasChunks = "chunked".equalsIgnoreCase(header("Transfer-Encoding"));
    left = hasChunks ? 0 : length(headers.getOrDefault("Content-Length", "0"), 10);
    return Integer.parseInt(status.substring(9, 12));
  }

  String header(String name) {
    return headers.get(name);
  }

  /** Sets how long a read may wait; 0 is forever. */
  void timeout(int milliseconds) throws IOException {
    socket.setSoTimeout(milliseconds);
  }

  /** The rest of the body, of which a long one is cut. */
  String text() throws IOException {
    ByteArrayOutputStream text = new ByteArrayOutputStream();
    for (int next = read(); next >= 0; next = read()) {
      if (text.size() < LINE_MAX) {
        text.write(next);
      }
    }
    return new String(text.toByteArray(), UTF_8).trim();
  }

  /** The next record of a RecordIO stream. */
  byte[] record() throws IOException {
    byte[] record = new byte[length(line(this), 10)];
    new DataInputStream(this).readFully(record);
    return record;
  }

  @Override
  public int read() throws IOException {
    byte[] one = new byte[1];
    return read(one, 0, 1) < 0 ? -1 : one[0] & 0xff;
  }

  @Override
  public int read(byte[] buffer, int offset, int length) throws IOException {
    if (left == 0 && hasChunks) {
      String size = line(in);
      // The previous chunk ends with a line break.
      left = length((size.isEmpty() ? line(in) : size).replaceFirst(";.*", ""), 16);
      hasChunks = left > 0;
      while (!hasChunks && !line(in).isEmpty()) {
        // A trailer.
      }
    }
    if (left == 0) {
      return -1;
    }
    int count = in.read(buffer, offset, Math.min(length, left));
    if (count < 0) {
      throw new EOFException("the connection was closed");
    }
    left -= count;
    return count;
  }

  @Override
  public void close() {
    try {
      socket.close();
    } catch (IOException ignored) {
      // The descriptor is released in any case.
    }
  }

  /** The IP address and port. As Host, masters accept these without being configured for a name. */
  @Override
  public String toString() {
    String ip = address.getAddress().getHostAddress().replaceFirst("%.*", "");
    return (ip.contains(":") ? "[" + ip + "]" : ip) + ":" + address.getPort();
  }

  private static String line(InputStream from) throws IOException {
    StringBuilder line = new StringBuilder();
    for (int next = from.read(); next != '\n'; next = from.read()) {
      if (next < 0) {
        throw new EOFException("the connection was closed");
      }
      if (line.append((char) next).length() > LINE_MAX) {
        throw new IOException("a line of the response is too long");
      }
    }
    return line.toString().trim();
  }

  private static int length(String text, int radix) throws IOException {
    if (!text.matches(radix == 16 ? "\\p{XDigit}{1,12}" : "\\d{1,12}") || Long.parseLong(text, radix) > RECORD_MAX) {
      throw new IOException("the response has an invalid length");
    }
    return Integer.parseInt(text, radix);
  }
}
