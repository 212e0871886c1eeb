package org.apache.mesos;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.net.Socket;
import java.nio.ByteBuffer;
import java.security.GeneralSecurityException;
import java.security.KeyStore;
import java.security.MessageDigest;
import java.security.cert.CertificateException;
import java.security.cert.X509Certificate;
import java.util.Arrays;
import java.util.Locale;
import java.util.zip.CRC32;
import javax.net.ssl.SSLContext;
import javax.net.ssl.SSLParameters;
import javax.net.ssl.SSLSocket;
import javax.net.ssl.TrustManager;
import javax.net.ssl.TrustManagerFactory;
import javax.net.ssl.X509TrustManager;

/** An account's token, and TLS that trusts only the CA that the token pins. Errors never contain the token. */
final class Token implements X509TrustManager {
  /** Every master's certificate is valid for this name, whatever its address. */
  private static final String MASTER_NAME = "master.proffer";

  final String text;
  private final String pin;
  private final SSLContext context;

  private Token(String text) {
    String[] parts = text.split("_");
    if (!parts[0].equals("pft")) {
      throw new IllegalArgumentException(
          "the token is not an account token (pft_...); create one with `proffer auth token create`");
    }
    if (parts.length != 5 || !parts[4].equals(checksum(text.substring(0, text.lastIndexOf('_'))))) {
      throw new IllegalArgumentException("the token is mistyped or incomplete; copy it again");
    }
    this.text = text;
    this.pin = parts[3];
    try {
      context = SSLContext.getInstance("TLSv1.3");
      context.init(null, new TrustManager[] {this}, null);
    } catch (GeneralSecurityException error) {
      throw new IllegalArgumentException("a secured cluster needs TLS 1.3; use Java 8u272 or later", error);
    }
  }

  /** The secret if it is a token, or else PROFFER_TOKEN, or null. A password from a Mesos cluster is never sent. */
  static Token find(String secret) {
    String text = tidy(secret).matches("pf[tj]_.*") ? tidy(secret) : tidy(System.getenv("PROFFER_TOKEN"));
    return text.isEmpty() ? null : new Token(text);
  }

  Socket handshake(Socket plain) throws IOException {
    SSLSocket socket = (SSLSocket) context.getSocketFactory().createSocket(plain, MASTER_NAME, plain.getPort(), true);
    SSLParameters parameters = socket.getSSLParameters();
    // The CA also signs certificates that are not those of masters.
    parameters.setEndpointIdentificationAlgorithm("HTTPS");
    parameters.setProtocols(new String[] {"TLSv1.3"});
    socket.setSSLParameters(parameters);
    try {
      socket.startHandshake();
    } catch (IOException error) {
      boolean isUntrusted = error.getCause() instanceof CertificateException;
      String advice = isUntrusted ? "" : "; if the cluster is not secured, give no token";
      throw new IOException("TLS failed: " + error.getMessage() + advice, error);
    }
    return socket;
  }

  @Override
  public void checkServerTrusted(X509Certificate[] chain, String authType) throws CertificateException {
    try {
      for (X509Certificate ca : chain) {
        byte[] hash = MessageDigest.getInstance("SHA-256").digest(ca.getPublicKey().getEncoded());
        if (base32(Arrays.copyOf(hash, 16)).equals(pin)) {
          KeyStore anchors = KeyStore.getInstance("JKS");
          anchors.load(null, null);
          anchors.setCertificateEntry("ca", ca);
          TrustManagerFactory factory = TrustManagerFactory.getInstance("PKIX");
          factory.init(anchors);
          ((X509TrustManager) factory.getTrustManagers()[0]).checkServerTrusted(chain, authType);
          return;
        }
      }
    } catch (GeneralSecurityException | IOException error) {
      throw new CertificateException("its certificate is not valid: " + error.getMessage(), error);
    }
    throw new CertificateException("its certificate is not from the cluster that issued the token");
  }

  @Override
  public void checkClientTrusted(X509Certificate[] chain, String authType) throws CertificateException {
    throw new CertificateException("the driver accepts no connections");
  }

  @Override
  public X509Certificate[] getAcceptedIssuers() {
    return new X509Certificate[0];
  }

  private static String tidy(String pasted) {
    return pasted == null ? "" : pasted.replaceAll("[\\s'\"`]", "").toLowerCase(Locale.ROOT);
  }

  static String checksum(String body) {
    CRC32 crc = new CRC32();
    crc.update(body.getBytes(UTF_8));
    return base32(ByteBuffer.allocate(4).putInt((int) crc.getValue()).array());
  }

  private static String base32(byte[] data) {
    StringBuilder text = new StringBuilder();
    byte[] padded = Arrays.copyOf(data, data.length + 1);
    for (int bit = 0; bit < data.length * 8; bit += 5) {
      int pair = (padded[bit / 8] & 0xff) << 8 | padded[bit / 8 + 1] & 0xff;
      text.append("abcdefghijklmnopqrstuvwxyz234567".charAt(pair >> (11 - bit % 8) & 31));
    }
    return text.toString();
  }
}
