package quorate;

import java.io.BufferedReader;
import java.io.FileReader;
import java.io.IOException;
import java.net.InetAddress;
import java.net.UnknownHostException;
import java.nio.charset.StandardCharsets;
import java.util.Objects;

/** Names this process for operators, in locks, in the last run of a job, and as a reader. */
final class Owner {
    /** A member accepts 256 bytes. The rest is for the process id. */
    private static final int HOST_BYTES_MAX = 230;

    private static final String HOST = host();
    private static final long PID = ProcessHandle.current().pid();

    static final String NAME = of(HOST, PID);
    static final String READER = cut(HOST, Reader.NAME_BYTES_MAX - ("-" + PID).length()) + "-" + PID;
    static final String EXECUTABLE =
            executable(System.getProperty("sun.java.command", ""), System.getProperty("java.class.path", ""));

    private Owner() {}

    static String of(String host, long pid) {
        return cut(host, HOST_BYTES_MAX) + ":" + pid;
    }

    /** The jar, main class or source file of the launcher's command. The arguments after it may be secrets. */
    static String executable(String command, String classPath) {
        // With -jar, the class path is the jar, whose path may have spaces.
        String main = (command + " ").startsWith(classPath + " ")
                ? classPath
                : command.replaceFirst("^jdk\\.compiler/\\S+\\.launcher\\.\\S+ ", "")
                        .split(" ", 2)[0];
        return Arguments.cut(main.replaceFirst(".*[/\\\\]", ""), Reader.NAME_BYTES_MAX);
    }

    private static String cut(String host, int bytes) {
        String ascii = host.replaceAll("\\P{Graph}", "?");
        return ascii.substring(0, Math.min(ascii.length(), bytes));
    }

    /** The JDK also resolves the name, which can take seconds or fail. So the kernel comes first. */
    private static String host() {
        try (var file = new BufferedReader(new FileReader("/proc/sys/kernel/hostname", StandardCharsets.UTF_8))) {
            return Objects.toString(file.readLine(), "unknown");
        } catch (IOException notLinux) {
            try {
                return InetAddress.getLocalHost().getHostName();
            } catch (UnknownHostException unresolved) {
                return "unknown";
            }
        }
    }
}
