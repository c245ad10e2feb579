package quorate.spring;

import java.util.ArrayList;
import java.util.List;
import org.springframework.boot.context.properties.bind.Bindable;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.context.annotation.Condition;
import org.springframework.context.annotation.ConditionContext;
import org.springframework.core.env.Environment;
import org.springframework.core.type.AnnotatedTypeMetadata;
import org.springframework.util.ClassUtils;

/** Matches if {@code quorate.http.services} has names. It fails the start if a dependency for them is missing. */
final class DeclaredServices implements Condition {
    static List<String> names(Environment environment) {
        return Binder.get(environment)
                .bind("quorate.http.services", Bindable.listOf(String.class))
                .orElse(List.of());
    }

    @Override
    public boolean matches(ConditionContext context, AnnotatedTypeMetadata metadata) {
        boolean declared = !names(context.getEnvironment()).isEmpty();
        if (declared) {
            checkDependencies(context.getClassLoader());
        }
        return declared;
    }

    static void checkDependencies(ClassLoader loader) {
        List<String> missing = new ArrayList<>();
        if (!ClassUtils.isPresent("org.apache.hc.client5.http.HttpRoute", loader)) {
            missing.add("org.apache.httpcomponents.client5:httpclient5");
        }
        if (!ClassUtils.isPresent(Boot3.REST_CLIENT, loader) && !ClassUtils.isPresent(Boot4.REST_CLIENT, loader)) {
            missing.add("org.springframework.boot:spring-boot-starter-restclient");
        }
        if (!missing.isEmpty()) {
            throw new IllegalStateException(
                    "quorate.http.services needs the dependency " + String.join(" and ", missing));
        }
    }
}
