// The errors of a program in logs and keys, after its client has opened a sealed value.

package quorate_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"quorate.invalid/quorate"
)

const hidden = ", whose text is hidden because it may quote a sealed value"

// connectOpened returns a client whose only configuration has opened a value, and is closed.
func connectOpened(t *testing.T) (context.Context, *quorate.Client, logLines) {
	file, lines := filepath.Join(t.TempDir(), "identity"), make(logLines, 100)
	ctx, q := connect(t, quorate.WithIdentityFile(file), quorate.WithLogger(slog.New(slog.NewTextHandler(lines, nil))))
	must(q.Put(ctx, "/"+t.Name()+"/password", newIdentity(file)("secret")))
	must(quorate.LoadConfig[database](ctx, q, "/"+t.Name())).Close()
	return ctx, q, lines
}

func TestErrorOfAJobIsConcealed(t *testing.T) {
	t.Parallel()
	ctx, q, lines := connectOpened(t)
	failure := errors.New("secret")
	err := errorOf(q.Once(ctx, "/concealed/once", 1, func(context.Context, *quorate.Guard, int64) error { return failure }, quorate.TTL(patience)))
	wantEqual(t, "the returned error", err, failure)
	wantLastRun(t, q, "/concealed/once", `"error":"*errors.errorString`+hidden+`"`)

	running, stop := context.WithCancel(ctx)
	defer stop()
	wantError(t, q.Every(running, "/concealed/every", 1000*time.Hour, func(context.Context, *quorate.Guard, int64) error {
		stop()
		return failure
	}, quorate.TTL(patience)), context.Canceled)
	lines.want(t, `error="*errors.errorString`+hidden+`"`)
}

func TestErrorOfALeaderIsConcealed(t *testing.T) {
	t.Parallel()
	ctx, q, lines := connectOpened(t)
	last := fmt.Errorf("secret: %w", errors.New("secret"))
	results := []error{&quorate.Error{Kind: quorate.Retry, Message: "secret"}, last}
	wantEqual(t, "the returned error", q.Lead(ctx, "/concealed/lead", "", func(context.Context, *quorate.Leadership) (err error) {
		err, results = results[0], results[1:]
		return err
	}, quorate.TTL(patience)), last)
	lines.want(t, `error="*quorate.Error`+hidden+`"`, `cause="*fmt.wrapError`+hidden+`"`)

	// The library's own failures keep their text.
	err := q.Lead(ctx, "/concealed/", "", nil)
	wantError(t, err, quorate.ErrInvalidArgument)
	lines.want(t, fmt.Sprintf("cause=%q", err))
}

func TestErrorOfAHealthFunctionIsConcealed(t *testing.T) {
	t.Parallel()
	ctx, q, lines := connectOpened(t)
	for id, check := range map[string]func(context.Context) error{
		"failed":   func(context.Context) error { return errors.New("secret") },
		"returned": func(context.Context) error { return fmt.Errorf("%w: secret", quorate.Warning) },
		"panicked": func(context.Context) error { panic("secret") },
	} {
		must(q.Register(ctx, quorate.Instance{Service: "concealed", ID: id, Port: 1},
			quorate.HealthFunc(check), quorate.HealthTimeout(patience), quorate.TTL(patience), quorate.Drain(0)))
		lines.want(t, `error="an error`+hidden[1:]+`"`)
	}
}

func TestErrorOfADialerIsConcealed(t *testing.T) {
	t.Parallel()
	ctx, q, lines := connectOpened(t)
	must(q.Register(ctx, quorate.Instance{Service: "undialed", ID: "a", Port: 1}, quorate.TTL(patience), quorate.Drain(0)))
	refusing := &http.Transport{DialContext: func(context.Context, string, string) (net.Conn, error) {
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: fmt.Errorf("secret: %w", syscall.ECONNREFUSED)}
	}}
	client := &http.Client{Transport: quorate.NewTransport(refusing, must(q.Service(ctx, "undialed")))}
	wantText(t, errorOf(client.Get("http://undialed")), "secret")
	lines.want(t, `127.0.0.1:1: connection refused"`)
}
