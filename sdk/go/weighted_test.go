package quorate_test

import (
	"context"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"quorate.invalid/quorate"
)

// weightedBackend is a gRPC server that answers each call with its id, and counts its connections.
type weightedBackend struct {
	net.Listener
	server   *grpc.Server
	accepted atomic.Int32
}

func (b *weightedBackend) Accept() (net.Conn, error) {
	conn, err := b.Listener.Accept()
	if err == nil {
		b.accepted.Add(1)
	}
	return conn, err
}

func startWeighted(t *testing.T, id string) *weightedBackend {
	b := &weightedBackend{Listener: must(net.Listen("tcp", "127.0.0.1:0"))}
	b.server = grpc.NewServer(grpc.UnknownServiceHandler(func(_ any, stream grpc.ServerStream) error {
		return stream.SendMsg(wrapperspb.String(id))
	}))
	go b.server.Serve(b)
	t.Cleanup(b.server.Stop)
	return b
}

// putWeight creates or changes the instance SERVICE/ID.
func putWeight(ctx context.Context, q *quorate.Client, instance string, at net.Listener, weight int) {
	document := fmt.Sprintf(`{"address":"127.0.0.1","port":%d,"weight":%d}`, at.Addr().(*net.TCPAddr).Port, weight)
	must(q.Put(ctx, "/services/"+instance, document))
}

// wantShares waits until 100 calls have these percentages. The next 1 000 calls must then have exactly the same.
func wantShares(ctx context.Context, t *testing.T, channel *grpc.ClientConn, percent map[string]int) {
	t.Helper()
	count := func(calls int) map[string]int {
		counts := map[string]int{}
		for range calls {
			id, _ := callBackend(ctx, channel) // A call that fails has the empty id.
			counts[id]++
		}
		return counts
	}
	// A change in the middle of one round can give these percentages by chance, so two rounds must have them.
	roundMatches := func() bool { return maps.Equal(count(100), percent) }
	for range 2 {
		eventually(ctx, t, fmt.Sprint("the shares are ", percent), roundMatches)
	}
	counts := count(1000)
	t.Log("of 1 000 calls by gRPC:", counts)
	for id, share := range percent {
		wantEqual(t, "the calls of "+id, counts[id], 10*share)
	}
}

func TestChannelObeysWeights(t *testing.T) {
	t.Parallel()
	ctx, q := connect(t)
	stable, canary := startWeighted(t, "stable"), startWeighted(t, "canary")
	putWeight(ctx, q, "weighted/stable", stable, 990)
	putWeight(ctx, q, "weighted/canary", canary, 10)
	channel := dial(t, q, "quorate:///weighted")
	wantShares(ctx, t, channel, map[string]int{"stable": 99, "canary": 1})

	putWeight(ctx, q, "weighted/canary", canary, 330)
	wantShares(ctx, t, channel, map[string]int{"stable": 75, "canary": 25})

	// Two instances at one address add their weights.
	putWeight(ctx, q, "weighted/twin", canary, 660)
	wantShares(ctx, t, channel, map[string]int{"stable": 50, "canary": 50})
	wantEqual(t, "the connections of stable", stable.accepted.Load(), 1)
	wantEqual(t, "the connections of canary", canary.accepted.Load(), 1)

	// The instance stays registered, but has no ready connection.
	stable.server.Stop()
	wantShares(ctx, t, channel, map[string]int{"canary": 100})
}

// opening_test.go has the other cases, in simulated time.
func TestChannelWaitsForAHeavyServerThatNeverAnswers(t *testing.T) {
	t.Parallel()
	ctx, q := connect(t)
	silent := must(net.Listen("tcp", "127.0.0.1:0"))
	defer silent.Close()
	putWeight(ctx, q, "silent/stable", silent, 99)
	putWeight(ctx, q, "silent/canary", startWeighted(t, "canary"), 1)
	began := time.Now()
	wantEqual(t, "the instance", must(callBackend(ctx, dial(t, q, "quorate:///silent"))), "canary")
	wantEqual(t, "the call has waited", time.Since(began) >= time.Second, true)
}

func TestChannelKeepsThePolicyOfTheProgram(t *testing.T) {
	t.Parallel()
	ctx, q := connect(t)
	putWeight(ctx, q, "own-policy/stable", startWeighted(t, "stable"), 99)
	putWeight(ctx, q, "own-policy/canary", startWeighted(t, "canary"), 1)
	for policy, percent := range map[string]map[string]int{
		"round_robin":      {"stable": 50, "canary": 50},
		"quorate_weighted": {"stable": 99, "canary": 1},
	} {
		config := grpc.WithDefaultServiceConfig(`{"loadBalancingConfig":[{"` + policy + `":{}}]}`)
		wantShares(ctx, t, dial(t, q, "quorate:///own-policy", grpc.WithDisableServiceConfig(), config), percent)
	}
}

// The draws have no seed. A correct draw misses these bounds in fewer than one of 100 million runs.
func TestPickAndHTTPObeyWeights(t *testing.T) {
	t.Parallel()
	ctx, q := connect(t)
	var server *httptest.Server
	for id, weight := range map[string]int{"stable": 99, "canary": 1} {
		server = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, id) }))
		t.Cleanup(server.Close)
		putWeight(ctx, q, "drawn/"+id, server.Listener, weight)
	}
	service := must(q.Service(ctx, "drawn"))
	client := clientOf(server, service)
	wantCanary := func(what string, calls, least, most int, call func() string) {
		counts := map[string]int{}
		for range calls {
			counts[call()]++
		}
		t.Logf("of %d %s: %v", calls, what, counts)
		if counts["canary"] < least || counts["canary"] > most {
			t.Errorf("the canary got %d of %d %s, want %d to %d", counts["canary"], calls, what, least, most)
		}
	}
	wantCanary("picks", 100_000, 800, 1200, func() string { return must(service.Pick()).ID })
	wantCanary("requests", 3000, 5, 70, func() string { return bodyOf(client.Get("http://drawn")) })
}
