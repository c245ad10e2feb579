package quorate_test

import (
	"context"
	"maps"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"quorate.invalid/quorate"
	"quorate.invalid/quorate/quoratetest"
)

// startBackend registers a gRPC server that answers each call with its id.
func startBackend(ctx context.Context, t *testing.T, q *quorate.Client, id string, tags ...string) *quorate.Registration {
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	server := grpc.NewServer(grpc.UnknownServiceHandler(func(_ any, stream grpc.ServerStream) error {
		return stream.SendMsg(wrapperspb.String(id))
	}))
	go server.Serve(listener)
	t.Cleanup(server.Stop)
	return must(q.Register(ctx, quorate.Instance{
		Service: "backend", ID: id, Address: "127.0.0.1", Port: listener.Addr().(*net.TCPAddr).Port, Tags: tags, Zone: id,
	}, quorate.TTL(patience), quorate.Drain(0)))
}

func dial(t *testing.T, q *quorate.Client, target string, opts ...grpc.DialOption) *grpc.ClientConn {
	opts = append(opts, grpc.WithResolvers(q.Resolver()), grpc.WithTransportCredentials(insecure.NewCredentials()))
	channel := must(grpc.NewClient(target, opts...))
	t.Cleanup(func() { channel.Close() })
	return channel
}

func callBackend(ctx context.Context, channel *grpc.ClientConn) (string, error) {
	var id wrapperspb.StringValue
	err := channel.Invoke(ctx, "/test.Backend/Name", &id, &id)
	return id.Value, err
}

func TestResolverFollowsTheInstances(t *testing.T) {
	t.Parallel()
	ctx, q := connect(t)
	// A call that fails has the empty id.
	reaches := func(channel *grpc.ClientConn, want string) {
		t.Helper()
		eventually(ctx, t, "the calls reach "+want, func() bool {
			ids := map[string]bool{}
			for range 6 {
				id, _ := callBackend(ctx, channel)
				ids[id] = true
			}
			return strings.Join(slices.Sorted(maps.Keys(ids)), ",") == want
		})
	}
	all := dial(t, q, "quorate:///backend")
	reaches(all, "")
	a, b := startBackend(ctx, t, q, "a"), startBackend(ctx, t, q, "b", "v2")
	reaches(all, "a,b")
	reaches(dial(t, q, "quorate:///backend?tag=v2"), "b")
	near := dial(t, q, "quorate:///backend?zone=a")
	reaches(near, "a")

	wantEqual(t, "the report", a.Report(ctx, quorate.Critical, "the disk is full"), nil)
	reaches(all, "b")
	reaches(near, "")
	wantEqual(t, "the removal", b.Close(), nil)
	reaches(all, "")
}

func TestResolverNamesTheCause(t *testing.T) {
	t.Parallel()
	ctx, q := connect(t)
	for target, cause := range map[string]string{
		"quorate://backend":          "malformed",
		"quorate:///backend?tags=v2": "malformed",
		"quorate:///Backend":         "lower-case",
	} {
		wantText(t, errorOf(callBackend(ctx, dial(t, q, target))), cause)
	}
}

func TestIdleChannelKeepsItsInstances(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	member := quoratetest.Start(t)
	q := member.Connect(t, quorate.WithTimeout(patience))
	startBackend(ctx, t, q, "a")
	channel := dial(t, q, "quorate:///backend", grpc.WithIdleTimeout(50*time.Millisecond))
	// gRPC builds a resolver for each of these calls.
	for _, change := range []func(){func() {}, member.Stop, func() {}, func() { q.Close() }} {
		eventually(ctx, t, "the channel is idle", func() bool { return channel.GetState() == connectivity.Idle })
		change()
		id, err := callBackend(ctx, channel)
		wantEqual(t, "the error", err, nil)
		wantEqual(t, "the instance", id, "a")
	}
}
