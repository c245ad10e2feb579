package quorate_test

import (
	"cmp"
	"context"
	"errors"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"quorate.invalid/quorate"
	"quorate.invalid/quorate/internal/leak"
	"quorate.invalid/quorate/quoratetest"
)

// This test is not parallel, because it looks at all goroutines of the process.
func TestCloseEndsEverything(t *testing.T) {
	ctx, q := connect(t)
	guard := must(q.Lock(ctx, "/close/lock", quorate.TTL(patience)))
	leadership := must(q.Campaign(ctx, "/close/election", "me", quorate.TTL(patience)))
	lease := must(q.Lease(ctx, patience))
	must(q.Put(ctx, "/close/owned", "", quorate.OnLease(lease)))
	registration := must(q.Register(ctx, quorate.Instance{Service: "close", ID: "a", Address: "127.0.0.1", Port: 1}, quorate.Drain(0)))
	watch, cache, service := must(q.Watch(ctx, "/unchanged")), must(q.Cache(ctx, "/close")), must(q.Service(ctx, "close"))

	var readers sync.WaitGroup
	failures := make([]error, 5)
	readers.Go(func() { failures[0] = errorOf(q.Lock(ctx, "/close/lock")) })
	readers.Go(func() { failures[1] = errorOf(watch.Next(ctx)) })
	readers.Go(func() {
		for _, failures[2] = range q.Observe(ctx, "/close/election") {
		}
	})
	readers.Go(func() {
		for range cache.Snapshots(ctx) {
		}
		failures[3] = cache.Err()
	})
	readers.Go(func() {
		for range service.Updates(ctx) {
		}
		failures[4] = service.Err()
	})
	eventually(ctx, t, "the second caller waits", func() bool { return countKeys(ctx, q, "/close/lock/") == 2 })

	q.Close()
	readers.Wait()
	for _, err := range append(failures, guard.Check(), leadership.Check(), lease.Check(), errorOf(q.Get(ctx, "/close"))) {
		wantError(t, err, quorate.ErrClosed)
	}
	wantEqual(t, "the state of the registration", registration.State(), quorate.Ended)
	wantEqual(t, "the remaining goroutines", strings.Join(leak.Find(), "\n\n"), "")

	_, other := connect(t)
	wantEqual(t, "the remaining instances", countKeys(ctx, other, "/services/close/"), 0)
	eventually(ctx, t, "all keys are gone", func() bool { return countKeys(ctx, other, "/close/") == 0 })
}

// This test is not parallel, because it looks at all goroutines of the process.
func TestCloseWithoutCluster(t *testing.T) {
	member := quoratetest.Start(t)
	member.Connect(t, quorate.WithTimeout(patience)).Close()
	// The timeout is also the time for which Close tries to release the lock.
	q := must(quorate.New(quorate.WithEndpoints(member.Endpoint), quorate.WithTimeout(300*time.Millisecond)))
	guard := must(q.Lock(t.Context(), "lock", quorate.TTL(time.Hour)))
	member.Stop()
	q.Close()
	wantError(t, guard.Check(), quorate.ErrLockLost)
	wantEqual(t, "the remaining goroutines", strings.Join(leak.Find(), "\n\n"), "")
}

func TestCloseEndsTheSocketToASilentMember(t *testing.T) {
	t.Parallel()
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	defer listener.Close()
	q := must(quorate.New(quorate.WithEndpoints(listener.Addr().String()), quorate.WithTimeout(time.Hour)))
	go q.Cache(t.Context(), "/config")
	socket := must(listener.Accept())
	defer socket.Close()
	q.Close()
	socket.SetDeadline(time.Now().Add(patience))
	wantEqual(t, "the socket is open", errors.Is(errorOf(io.ReadAll(socket)), os.ErrDeadlineExceeded), false)
}

func TestBalancerGetsANewConnectionAfterASilentHandshake(t *testing.T) {
	t.Parallel()
	ctx, _ := connect(t)
	balancer := must(net.Listen("tcp", "127.0.0.1:0"))
	defer balancer.Close()
	// With this timeout, only the silence can end the first handshake.
	q := must(quorate.New(quorate.WithEndpoints(balancer.Addr().String()), quorate.WithTimeout(time.Hour)))
	defer q.Close()
	go func() {
		for isFirst := true; ; isFirst = false {
			socket, err := balancer.Accept()
			if err != nil {
				return
			}
			t.Cleanup(func() { socket.Close() })
			if !isFirst {
				member := must(net.Dial("tcp", shared.Endpoint))
				t.Cleanup(func() { member.Close() })
				go io.Copy(member, socket)
				go io.Copy(socket, member)
			}
		}
	}()
	wantError(t, errorOf(q.Get(ctx, "/balancer")), quorate.ErrKeyNotFound)
}

func TestOptionsReplaceVariables(t *testing.T) {
	t.Setenv("QUORATE_ENDPOINTS", "no:port")
	t.Setenv("QUORATE_TOKEN_FILE", filepath.Join(t.TempDir(), "missing"))
	wantText(t, errorOf(quorate.New()), "no:port")
	wantText(t, errorOf(quorate.New(quorate.WithEndpoints(shared.Endpoint))), "missing")
	must(quorate.New(quorate.WithEndpoints(shared.Endpoint), quorate.WithUser("alice", "secret"))).Close()
	must(quorate.New(quorate.WithEndpoints(shared.Endpoint), quorate.WithoutEnvironment())).Close()
}

func TestWrongSettingsNameTheCause(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	garbage := filepath.Join(dir, "garbage")
	if err := os.WriteFile(garbage, []byte("not a certificate"), 0o600); err != nil {
		t.Fatal(err)
	}
	utf16 := filepath.Join(dir, "utf16")
	if err := os.WriteFile(utf16, []byte("\xff\xfea\x00"), 0o600); err != nil {
		t.Fatal(err)
	}
	for cause, option := range map[string]quorate.ClientOption{
		"save it as UTF-8":    quorate.WithPasswordFile("alice", utf16),
		"is empty":            quorate.WithEndpoints(),
		"invalid port":        quorate.WithEndpoints("member.invalid:99999"),
		"scheme":              quorate.WithEndpoints("ftp://member.invalid"),
		"has a path":          quorate.WithEndpoints("member.invalid:2379/v1"),
		"has a user name":     quorate.WithEndpoints("alice:secret@member.invalid"),
		"positive duration":   quorate.WithTimeout(0),
		"ca.crt":              quorate.WithTLSDir(dir),
		"PEM":                 quorate.WithCA(garbage),
		"client certificate":  quorate.WithCertificate(garbage, ""),
		"password of alice":   quorate.WithUser("alice", ""),
		"that no token has":   quorate.WithToken("a secret"),
		"cannot read the pas": quorate.WithPasswordFile("alice", filepath.Join(dir, "missing")),
	} {
		err := errorOf(quorate.New(option))
		wantText(t, wantError(t, err, quorate.ErrInvalidArgument), cause)
		wantEqual(t, "the error shows a secret", strings.Contains(err.Error(), "secret"), false)
	}
}

func TestWrongServerNamesTheCause(t *testing.T) {
	t.Parallel()
	listener, server := must(net.Listen("tcp", "127.0.0.1:0")), grpc.NewServer()
	go server.Serve(listener)
	defer server.Stop()
	err := errorOf(quorate.Connect(t.Context(), quorate.WithEndpoints(listener.Addr().String())))
	wantText(t, wantError(t, err, quorate.ErrUnimplemented), "does not serve Quorate's API")

	// This failure could be temporary, so it comes after the timeout. A busy machine may need several tries to reach it.
	ctx, _ := connect(t)
	eventually(ctx, t, "an error names the missing TLS", func() bool {
		err := errorOf(quorate.Connect(ctx, quorate.WithEndpoints("https://"+shared.Endpoint), quorate.WithTimeout(200*time.Millisecond)))
		return strings.Contains(wantError(t, err).Error(), "plain text")
	})
}

func TestMemberWithTLS(t *testing.T) {
	t.Parallel()
	ctx, _ := connect(t)
	dir := t.TempDir()
	for _, kind := range [][]string{{"ca"}, {"member", "n1"}, {"client", "alice"}} {
		arguments := append([]string{"cert"}, append(kind, "--dir", dir)...)
		must(exec.Command(cmp.Or(os.Getenv("QUORATE_BIN"), "quorate"), arguments...).Output())
	}
	member := quoratetest.Start(t, "--tls-dir", filepath.Join(dir, "n1"))

	// The files look as an editor on Windows saves them.
	for _, name := range []string{"ca.crt", "client.crt", "client.key"} {
		file := filepath.Join(dir, "alice", name)
		text := "\uFEFF" + strings.ReplaceAll(string(must(os.ReadFile(file))), "\n", "\r\n")
		wantEqual(t, name, os.WriteFile(file, []byte(text), 0o600), nil)
	}
	member.Connect(t, quorate.WithTLSDir(filepath.Join(dir, "alice")), quorate.WithServerName("n1"), quorate.WithTimeout(patience))

	eventually(ctx, t, "an error names the missing TLS", func() bool {
		err := errorOf(quorate.Connect(ctx, quorate.WithEndpoints(member.Endpoint), quorate.WithTimeout(200*time.Millisecond)))
		return strings.Contains(wantError(t, err).Error(), "needs TLS")
	})
}

func TestWrongArgumentsNameTheCause(t *testing.T) {
	t.Parallel()
	ctx, q := connect(t)
	instance := quorate.Instance{Service: "wrong", ID: "a", Address: "127.0.0.1", Port: 1}
	for cause, err := range map[string]error{
		"one precondition": errorOf(q.Put(ctx, "/wrong", "", quorate.IfAbsent(), quorate.IfPresent())),
		"Fenced is nil":    errorOf(q.Put(ctx, "/wrong", "", quorate.Fenced(nil))),
		"10*time.Second":   errorOf(q.Lease(ctx, 10)),
		"either Shared":    errorOf(q.Lock(ctx, "wrong", quorate.Shared(), quorate.Permits(2))),
		"relation":         errorOf(q.Txn(ctx, quorate.Txn{If: []quorate.Compare{quorate.CompareVersion("/wrong", "==", 0)}})),
		"is empty":         errorOf(q.Txn(ctx, quorate.Txn{Then: make([]quorate.Op, 1)})),
		"port":             errorOf(q.Register(ctx, quorate.Instance{Service: "wrong"})),
		"at least 1s":      errorOf(q.Register(ctx, instance, quorate.TTL(time.Millisecond))),
		"exactly one":      errorOf(q.Register(ctx, instance, quorate.Checks(quorate.Check{TCP: "127.0.0.1:1", TTL: time.Second}))),
		"the drain":        errorOf(q.Register(ctx, instance, quorate.Drain(-time.Second))),
		"health interval":  errorOf(q.Register(ctx, instance, quorate.HealthInterval(2))),
		"UTF-8":            errorOf(q.Copy(ctx, "/\xff", "/wrong")),
	} {
		e := wantError(t, err, quorate.ErrInvalidArgument)
		wantText(t, e, cause)
		wantEqual(t, cause, e.Happened, quorate.HappenedNo)
	}
}

func TestEndedContext(t *testing.T) {
	t.Parallel()
	live, q := connect(t)
	cause := errors.New("the caller has left")
	cancelled, cancel := context.WithCancelCause(live)
	cancel(cause)
	e := wantError(t, errorOf(q.Put(cancelled, "/context/key", "")), context.Canceled, cause)
	wantEqual(t, "the outcome", e.Happened, quorate.HappenedNo)
	wantError(t, errorOf(q.Get(live, "/context/key")), quorate.ErrKeyNotFound)

	must(q.Lock(live, "/context/lock", quorate.TTL(patience)))
	brief, stop := context.WithTimeout(live, 20*time.Millisecond)
	defer stop()
	wantError(t, errorOf(q.Lock(brief, "/context/lock")), context.DeadlineExceeded)
}

func TestContextLimitsOnlyTheCall(t *testing.T) {
	t.Parallel()
	ctx, q := connect(t)
	opening, cancel := context.WithCancel(ctx)
	guard, watch := must(q.Lock(opening, "/outlast/lock", quorate.TTL(patience))), must(q.Watch(opening, "/outlast/key"))
	cancel()
	wantError(t, errorOf(watch.Next(opening)), context.Canceled)
	wantEqual(t, "the put", guard.Put(ctx, "/outlast/key", "1"), nil)
	wantEqual(t, "the watched value", must(watch.Next(ctx)).Events[0].Value, "1")
}

func TestMetadataOfTheCallerStaysBehind(t *testing.T) {
	t.Parallel()
	ctx, q := connect(t)
	// gRPC refuses to send this value.
	must(q.Put(metadata.AppendToOutgoingContext(ctx, "authorization", "for another server\n"), "/metadata", ""))
}
