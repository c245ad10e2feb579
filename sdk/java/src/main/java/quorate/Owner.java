package quorate;

import java.io.BufferedReader;
import java.io.FileReader;
import java.io.IOException;
import java.net.InetAddress;
import java.net.UnknownHostException;
import java.nio.charset.StandardCharsets;
import java.util.Objects;

/** Names this process for operators, in locks and in the last run of a job. */
final class Owner {
    /** A member accepts 256 bytes. The rest is for the process id. */
    private static final int HOST_BYTES_MAX = 230;

    static final String NAME = of(host(), ProcessHandle.current().pid());

    private Owner() {}

    static String of(String host, long pid) {
        String ascii = host.replaceAll("\\P{Graph}", "?");
        return ascii.substring(0, Math.min(ascii.length(), HOST_BYTES_MAX)) + ":" + pid;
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
