// The start of a gRPC channel, in simulated time. These tests are inside the package, because they replace the resolver.

package quorate

import (
	"context"
	"errors"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/attributes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/resolver"
	"google.golang.org/grpc/resolver/manual"
	"google.golang.org/grpc/test/bufconn"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

// serveName returns the listener of a server that answers each call with name.
func serveName(t *testing.T, name string) *bufconn.Listener {
	listener := bufconn.Listen(1 << 16)
	server := grpc.NewServer(grpc.UnknownServiceHandler(func(_ any, stream grpc.ServerStream) error {
		return stream.SendMsg(wrapperspb.String(name))
	}))
	go server.Serve(listener)
	t.Cleanup(server.Stop)
	return listener
}

// slowChannel has a canary of weight 1 that connects at once. Each attempt at the stable server ends after delay, with refusal.
func slowChannel(t *testing.T, weight uint64, delay time.Duration, refusal error) *grpc.ClientConn {
	canary, stable := serveName(t, "canary"), serveName(t, "stable")
	instances := manual.NewBuilderWithScheme("test")
	instances.InitialState(resolver.State{
		Addresses:  []resolver.Address{{Addr: "canary"}, {Addr: "stable"}},
		Attributes: attributes.New(sharesKey{}, &[]share{{weight: 1}, {weight: weight}}),
	})
	dial := func(ctx context.Context, address string) (net.Conn, error) {
		if address == "canary" {
			return canary.DialContext(ctx)
		}
		select {
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-time.After(delay):
		}
		if refusal != nil {
			return nil, refusal
		}
		return stable.DialContext(ctx)
	}
	channel, err := grpc.NewClient("test:///", grpc.WithResolvers(instances), grpc.WithContextDialer(dial),
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultServiceConfig(`{"loadBalancingConfig":[{"quorate_weighted":{}}]}`))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { channel.Close() })
	return channel
}

func TestCallsWaitForAHeavyOpeningConnection(t *testing.T) {
	const late = 300 * time.Millisecond
	for name, c := range map[string]struct {
		weight      uint64
		delay, wait time.Duration
		refusal     error
		canaryCalls int
	}{
		"accepts late":     {weight: 99, delay: late, wait: late, canaryCalls: 1},
		"never answers":    {weight: 99, delay: time.Hour, wait: time.Second, canaryCalls: 100},
		"refuses":          {weight: 99, delay: late, refusal: errors.New("refused"), wait: late, canaryCalls: 100},
		"has equal weight": {weight: 1, delay: time.Hour, canaryCalls: 100},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				channel := slowChannel(t, c.weight, c.delay, c.refusal)
				var waited time.Duration
				calls := map[string]int{}
				// The calls span 30 s, and so several further attempts to connect. Those must cause no wait.
				for range 100 {
					var name wrapperspb.StringValue
					began := time.Now()
					if err := channel.Invoke(t.Context(), "/test.Backend/Name", &name, &name); err != nil {
						t.Fatal(err)
					}
					waited += time.Since(began)
					calls[name.Value]++
					time.Sleep(late)
				}
				if waited != c.wait || calls["canary"] != c.canaryCalls {
					t.Fatalf("the calls %v have waited %v, want %d at the canary after %v", calls, waited, c.canaryCalls, c.wait)
				}
			})
		})
	}
}
