// The log lines about instances that get no calls.

package quorate_test

import (
	"context"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
)

func TestBreakerLogsItsOpeningAndClosingOnce(t *testing.T) {
	t.Parallel()
	ctx, q, lines := connectWithLog(t)
	var works atomic.Bool
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if !works.Load() {
			conn, _, _ := http.NewResponseController(w).Hijack()
			io.WriteString(conn, "secret\r\n\r\n") // The error of net/http quotes this.
			conn.Close()
		}
	}))
	defer server.Close()
	putWeight(ctx, q, "logged/a", server.Listener, 1)
	service := must(q.Service(ctx, "logged"))
	client, stopped := clientOf(server, service), "stopped calling the instance logged/a at "+server.Listener.Addr().String()
	for range 10 {
		wantText(t, errorOf(client.Get("http://logged/?token=secret")), "malformed")
	}
	lines.want(t, stopped+`: the connection has failed"`)
	works.Store(true)
	for range 2 {
		bodyOf(client.Get("http://logged"))
	}
	lines.want(t, "calling the instance logged/a again")

	instance := must(service.Pick())
	for range 2 {
		service.ReportFailure(instance)
	}
	service.ReportSuccess(instance)
	lines.want(t, stopped+": the program has reported a failure", "calling the instance logged/a again")
}

func TestChannelLogsAFailedConnectionOnce(t *testing.T) {
	t.Parallel()
	ctx, q, lines := connectWithLog(t)
	backend := startWeighted(t, "a")
	putWeight(ctx, q, "refusing/a", backend, 1)
	var attempts atomic.Int32
	refuseThrice := grpc.WithContextDialer(func(_ context.Context, address string) (net.Conn, error) {
		if attempts.Add(1) <= 3 {
			return nil, &net.OpError{Op: "dial", Net: "tcp", Err: io.ErrClosedPipe}
		}
		return net.Dial("tcp", address)
	})
	soon := grpc.WithConnectParams(grpc.ConnectParams{Backoff: backoff.Config{BaseDelay: time.Millisecond}, MinConnectTimeout: patience})
	channel := dial(t, q, "quorate:///refusing", refuseThrice, soon, grpc.WithDefaultCallOptions(grpc.WaitForReady(true)))
	must(callBackend(ctx, channel))
	name := "the instance of refusing at " + backend.Addr().String()
	lines.want(t, "stopped calling "+name+": dial tcp: io: read/write on closed pipe", "calling "+name+" again")
}
