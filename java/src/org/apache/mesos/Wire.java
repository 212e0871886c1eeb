package org.apache.mesos;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.util.ArrayList;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;

/**
 * The protobuf encoding of the v1 API's calls and events. The v0 messages within them have the same bytes as those of v1.
 *
 * <p>The generated classes cannot serve here: v0's SUBSCRIBE has other field numbers, old Mesos jars lack calls, and their
 * methods name protobuf's own types, which applications relocate to packages of their choice.
 */
final class Wire {
  private static final int VARINT = 0;
  private static final int FIXED_64 = 1;
  private static final int BYTES = 2;
  private static final int FIXED_32 = 5;

  private final ByteArrayOutputStream out = new ByteArrayOutputStream();

  Wire number(int field, long value) {
    varint(field << 3 | VARINT);
    varint(value);
    return this;
  }

  Wire bytes(int field, byte[] value) {
    varint(field << 3 | BYTES);
    varint(value.length);
    return merge(value);
  }

  Wire message(int field, Wire value) {
    return bytes(field, value.toBytes());
  }

  Wire strings(int field, Iterable<String> values) {
    for (String value : values) {
      bytes(field, value.getBytes(UTF_8));
    }
    return this;
  }

  /** Appends the fields of an encoded message. */
  Wire merge(byte[] message) {
    out.write(message, 0, message.length);
    return this;
  }

  byte[] toBytes() {
    return out.toByteArray();
  }

  private void varint(long value) {
    for (; (value & ~0x7fL) != 0; value >>>= 7) {
      out.write((int) value & 0x7f | 0x80);
    }
    out.write((int) value);
  }

  /** A decoded message. An absent field reads as zero or as empty. */
  static final class Fields {
    private final Map<Integer, List<byte[]>> values = new HashMap<>();
    private final Map<Integer, Long> numbers = new HashMap<>();

    Fields(byte[] message) throws IOException {
      ByteBuffer in = ByteBuffer.wrap(message).order(ByteOrder.LITTLE_ENDIAN);
      while (in.hasRemaining()) {
        long tag = varint(in);
        int field = (int) (tag >>> 3);
        switch ((int) tag & 7) {
          case VARINT:
            numbers.put(field, varint(in));
            break;
          case FIXED_64:
            numbers.put(field, require(in, 8).getLong());
            break;
          case FIXED_32:
            numbers.put(field, (long) require(in, 4).getInt());
            break;
          case BYTES:
            long length = varint(in);
            require(in, length);
            byte[] value = new byte[(int) length];
            in.get(value);
            values.computeIfAbsent(field, absent -> new ArrayList<>()).add(value);
            break;
          default:
            throw new IOException("malformed protobuf: unknown wire type");
        }
      }
    }

    /** Decodes what a generated class has encoded. */
    static Fields of(byte[] message) {
      try {
        return new Fields(message);
      } catch (IOException error) {
        throw new IllegalArgumentException(error);
      }
    }

    boolean has(int field) {
      return values.containsKey(field);
    }

    long number(int field) {
      return numbers.getOrDefault(field, 0L);
    }

    List<byte[]> all(int field) {
      return values.getOrDefault(field, Collections.emptyList());
    }

    byte[] bytes(int field) {
      List<byte[]> all = all(field);
      return all.isEmpty() ? new byte[0] : all.get(all.size() - 1);
    }

    String string(int field) {
      return new String(bytes(field), UTF_8);
    }

    Fields message(int field) throws IOException {
      return new Fields(bytes(field));
    }

    private static ByteBuffer require(ByteBuffer in, long length) throws IOException {
      if (length < 0 || length > in.remaining()) {
        throw new IOException("malformed protobuf: truncated field");
      }
      return in;
    }

    private static long varint(ByteBuffer in) throws IOException {
      long value = 0;
      for (int shift = 0; shift < 64; shift += 7) {
        byte next = require(in, 1).get();
        value |= (next & 0x7fL) << shift;
        if (next >= 0) {
          return value;
        }
      }
      throw new IOException("malformed protobuf: overlong varint");
    }
  }
}
