// These tests cover what the conformance suite cannot show. They use only the public API.

package quorate_test

import (
	"context"
	"errors"
	"log"
	"os"
	"strings"
	"testing"
	"time"

	"quorate.invalid/quorate"
	"quorate.invalid/quorate/quoratetest"
)

// A busy machine is not a failure, so calls and locks get this long.
const patience = time.Minute

// shared serves all tests and examples. Each uses names of its own.
var shared *quoratetest.Member

func TestMain(m *testing.M) {
	var err error
	if shared, err = quoratetest.Launch(context.Background()); err != nil {
		log.Fatal(err)
	}
	defer shared.Stop()
	for _, variable := range os.Environ() {
		if name, _, _ := strings.Cut(variable, "="); strings.HasPrefix(name, "QUORATE_") && name != "QUORATE_BIN" {
			os.Unsetenv(name)
		}
	}
	os.Setenv("QUORATE_ENDPOINTS", shared.Endpoint)
	os.Setenv("QUORATE_TIMEOUT", patience.String())
	m.Run()
}

// connect returns a client of the shared member, and a context that ends a test that hangs.
func connect(t *testing.T, opts ...quorate.ClientOption) (context.Context, *quorate.Client) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	t.Cleanup(cancel)
	return ctx, shared.Connect(t, append(opts, quorate.WithTimeout(patience))...)
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func errorOf[T any](_ T, err error) error { return err }

// wantError fails unless err is an *Error that matches all targets.
func wantError(t *testing.T, err error, targets ...error) *quorate.Error {
	t.Helper()
	var e *quorate.Error
	if !errors.As(err, &e) {
		t.Fatalf("got %v, want a *quorate.Error that matches %v", err, targets)
	}
	for _, target := range targets {
		if !errors.Is(err, target) {
			t.Fatalf("got %v (reason %q), want %v", err, e.Reason, target)
		}
	}
	return e
}

func wantText(t *testing.T, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Fatalf("got %v, want an error with %q", err, text)
	}
}

func wantEqual[T comparable](t *testing.T, what string, got, want T) {
	t.Helper()
	if got != want {
		t.Fatalf("%s: got %v, want %v", what, got, want)
	}
}

// eventually polls a state that has no notification.
func eventually(ctx context.Context, t *testing.T, what string, holds func() bool) {
	t.Helper()
	for !holds() {
		select {
		case <-ctx.Done():
			t.Fatalf("timed out before %s", what)
		case <-time.After(5 * time.Millisecond):
		}
	}
}

func countKeys(ctx context.Context, q *quorate.Client, prefix string) (n int) {
	for kv, err := range q.Range(ctx, prefix) {
		must(kv, err)
		n++
	}
	return n
}
