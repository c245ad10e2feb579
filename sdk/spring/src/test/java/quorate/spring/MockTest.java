package quorate.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.mockito.Mockito.RETURNS_DEEP_STUBS;
import static org.mockito.Mockito.mock;
import static org.mockito.Mockito.verify;
import static org.mockito.Mockito.when;

import org.junit.jupiter.api.Test;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.util.ClassUtils;
import quorate.Guard;
import quorate.Quorate;

/** The library's own tests have gRPC on their class path, so they cannot show this. */
class MockTest {
    @Test
    void aMockOfTheClientIsABeanWithoutGrpc() {
        assertFalse(ClassUtils.isPresent("io.grpc.NameResolverProvider", null));
        Quorate fake = mock(Quorate.class, RETURNS_DEEP_STUBS);
        Guard guard = mock(Guard.class);
        when(guard.token()).thenReturn(7L);
        when(fake.lock("backup").acquire()).thenReturn(guard);
        try (var app = new AnnotationConfigApplicationContext()) {
            app.registerBean(Quorate.class, () -> fake);
            app.refresh();
            Quorate client = app.getBean(Quorate.class);
            client.put("/token", "" + client.lock("backup").acquire().token());
            assertEquals(fake, client);
        }
        verify(fake).put("/token", "7");
    }
}
