import java.io.IOException;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.nio.file.Files;
import java.nio.file.Path;
import org.apache.dubbo.config.ApplicationConfig;
import org.apache.dubbo.config.ProtocolConfig;
import org.apache.dubbo.config.ReferenceConfig;
import org.apache.dubbo.config.RegistryConfig;
import org.apache.dubbo.config.ServiceConfig;
import org.apache.dubbo.config.bootstrap.DubboBootstrap;
import shop.Orders;

/** A provider or a consumer of a service with 300 methods. README.md has the arguments. */
public final class Shop {
    /** Dubbo replaces a loopback address by that of the machine, but keeps a name. */
    private static final String HOST = "shop.test";

    /** Dubbo's default of 1 s is too short for a busy machine. */
    private static final int CALL_TIMEOUT_MS = 30_000;

    private Shop() {}

    public static void main(String[] arguments) {
        // Dubbo's threads would keep the program alive after a failure.
        try {
            String role = arguments[0];
            confine(arguments[2], Files.createTempDirectory(Path.of(arguments[3]), role));
            ApplicationConfig application = new ApplicationConfig(role);
            application.setQosEnable(false);
            DubboBootstrap dubbo = DubboBootstrap.getInstance()
                    .application(application)
                    .registry(new RegistryConfig("zookeeper://" + arguments[1]));
            if (role.equals("provider")) {
                provide(dubbo);
            } else {
                consume(dubbo);
            }
        } catch (Exception | AssertionError failure) {
            failure.printStackTrace();
            Runtime.getRuntime().halt(1);
        }
        System.exit(0);
    }

    /** Keeps Dubbo at one address, and its caches in one folder. */
    private static void confine(String address, Path home) throws IOException {
        // Dubbo would probe the address of each interface. Without one it logs many harmless warnings.
        System.setProperty("dubbo.network.interface.ignored", ".*");
        Path hosts = Files.writeString(home.resolve("hosts"), address + " " + HOST + "\n");
        System.setProperty("jdk.net.hosts.file", hosts.toString());
        System.setProperty("DUBBO_IP_TO_BIND", HOST);
        System.setProperty("DUBBO_IP_TO_REGISTRY", HOST);
        System.setProperty("user.home", home.toString());
        // This logger writes to stderr.
        System.setProperty("dubbo.application.logger", "jdk");
    }

    private static void provide(DubboBootstrap dubbo) throws IOException {
        InvocationHandler answer = (self, method, parameters) -> method.getDeclaringClass() == Orders.class
                ? method.getName() + " " + parameters[0]
                : method.invoke(Orders.class, parameters);
        ServiceConfig<Orders> service = new ServiceConfig<>();
        service.setInterface(Orders.class);
        Class<?>[] interfaces = {Orders.class};
        service.setRef((Orders) Proxy.newProxyInstance(Shop.class.getClassLoader(), interfaces, answer));
        dubbo.protocol(new ProtocolConfig("dubbo", 20880)).service(service).start();
        System.out.println("ready");
        System.in.readAllBytes();
    }

    private static void consume(DubboBootstrap dubbo) throws ReflectiveOperationException {
        ReferenceConfig<Orders> reference = new ReferenceConfig<>();
        reference.setInterface(Orders.class);
        reference.setTimeout(CALL_TIMEOUT_MS);
        dubbo.reference(reference).start();
        Method[] methods = Orders.class.getMethods();
        for (Method method : methods) {
            Object answer = method.invoke(reference.get(), "A-1");
            if (!answer.equals(method.getName() + " A-1")) {
                throw new AssertionError(method.getName() + " answered " + answer);
            }
        }
        System.out.println("called " + methods.length + " methods");
    }
}
