import java.nio.file.Files;
import java.nio.file.Path;
import jdk.internal.org.objectweb.asm.*;

/**
 * Confine DIR ADDRESS: writes a class for `--patch-module=java.base=DIR`, with which a JVM binds to ADDRESS instead of
 * the wildcard address. The package `hadoop` has the same code, because packages cannot share files.
 */
public class Confine implements Opcodes {
    static final String CLASS = "sun/nio/ch/Net.class";
    static final String ADDRESS = "java/net/InetAddress";
    /** Every socket and channel is bound through this method. Its third parameter is the address. */
    static final String BIND = "bind(Ljava/net/ProtocolFamily;Ljava/io/FileDescriptor;Ljava/net/InetAddress;I)V";

    public static void main(String[] args) throws Exception {
        var writer = new ClassWriter(ClassWriter.COMPUTE_MAXS);
        new ClassReader(ClassLoader.getSystemResourceAsStream(CLASS)).accept(new ClassVisitor(ASM7, writer) {
            @Override
            public MethodVisitor visitMethod(int access, String name, String type, String signature, String[] exceptions) {
                var method = super.visitMethod(access, name, type, signature, exceptions);
                return !BIND.equals(name + type) ? method : new MethodVisitor(ASM7, method) {
                    @Override
                    public void visitCode() {
                        super.visitCode();
                        replaceWildcard(method, args[1]);
                    }
                };
            }
        }, 0);
        var file = Path.of(args[0], CLASS);
        Files.createDirectories(file.getParent());
        Files.write(file, writer.toByteArray());
    }

    /** Emits `if (address.isAnyLocalAddress()) address = InetAddress.getByName(host);`. */
    static void replaceWildcard(MethodVisitor code, String host) {
        var specific = new Label();
        code.visitVarInsn(ALOAD, 2);
        code.visitMethodInsn(INVOKEVIRTUAL, ADDRESS, "isAnyLocalAddress", "()Z", false);
        code.visitJumpInsn(IFEQ, specific);
        code.visitLdcInsn(host);
        code.visitMethodInsn(INVOKESTATIC, ADDRESS, "getByName", "(Ljava/lang/String;)L" + ADDRESS + ";", false);
        code.visitVarInsn(ASTORE, 2);
        code.visitLabel(specific);
        code.visitFrame(F_SAME, 0, null, 0, null);
    }
}
