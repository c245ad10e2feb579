package quorate.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.mockito.Mockito.RETURNS_DEEP_STUBS;
import static org.mockito.Mockito.mock;
import static org.mockito.Mockito.verify;
import static org.mockito.Mockito.when;

import org.junit.jupiter.api.Test;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.util.ClassUtils;
import quorate.Guard;
import quorate.LockBusyException;
import quorate.LockLostException;
import quorate.Quorate;
import quorate.QuorateException.Kind;
import quorate.Reason;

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

    @Test
    void aMockThrowsTheErrorsOfLocks() {
        Quorate fake = mock(Quorate.class, RETURNS_DEEP_STUBS);
        when(fake.lock("backup").acquire()).thenThrow(new LockBusyException("busy"), new LockLostException("lost"));
        var busy = assertThrows(LockBusyException.class, fake.lock("backup")::acquire);
        assertEquals("busy", busy.getMessage());
        assertEquals(Kind.RETRY, busy.kind());
        assertEquals(Reason.LOCK_BUSY, busy.reason().orElseThrow());
        var lost = assertThrows(LockLostException.class, fake.lock("backup")::acquire);
        assertEquals("lost", lost.getMessage());
        assertEquals(Kind.REACQUIRE, lost.kind());
        assertEquals(Reason.LOCK_LOST, lost.reason().orElseThrow());
    }
}
