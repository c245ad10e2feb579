// The health function in simulated time, and the choice of an address. These tests are inside the package, and need no member.

package quorate

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"runtime"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func TestResultsOfAHealthFunction(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		released := make(chan struct{})
		defer close(released)
		calls := []func(context.Context) error{
			func(context.Context) error { return nil },
			func(context.Context) error { return fmt.Errorf("%w: the queue is long", Warning) },
			func(context.Context) error { return errors.New("secret") },
			func(context.Context) error { return Health("secret") },
			func(context.Context) error { panic("secret") },
			func(context.Context) error { runtime.Goexit(); return nil },
			func(ctx context.Context) error { <-ctx.Done(); return ctx.Err() },
			func(context.Context) error { time.Sleep(time.Minute); return nil },
			func(context.Context) error { return Passing },
			func(context.Context) error { cancel(); <-released; return nil },
		}
		check := func(ctx context.Context) error {
			call := calls[0]
			calls = calls[1:]
			return call(ctx)
		}
		var got []string
		began := time.Now()
		healthFunc{check, defaultHealthInterval, defaultHealthTimeout}.follow(ctx, func(result healthResult) {
			got = append(got, fmt.Sprintf("%v %s: %s", time.Since(began), result.health, result.note))
		})
		want := []string{
			"0s passing: ",
			"2s warning: the health function has returned warning",
			"4s critical: the health function has failed with *errors.errorString",
			"6s critical: the health function has failed with quorate.Health",
			"8s critical: the health function has panicked with string",
			"10s critical: the health function has ended its goroutine",
			"17s critical: the health function has not returned within 5s",
			"24s critical: the health function has not returned within 5s",
			"1m21s passing: ",
		}
		if !slices.Equal(got, want) || time.Since(began) != 83*time.Second {
			t.Fatalf("got %q after %v", got, time.Since(began))
		}
	})
}

func TestOwnAddressAvoidsLoopback(t *testing.T) {
	// An empty route means that there is none.
	for _, c := range []struct{ local, route, want string }{
		{"::ffff:192.0.2.1", "192.0.2.2", "192.0.2.1"},
		{"fe80::1%eth0", "", "fe80::1"},
		{"127.0.0.1", "192.0.2.2", "192.0.2.2"},
		{"127.0.0.1", "::1", "127.0.0.1"},
		{"::1", "", "::1"},
	} {
		got := ownAddress(netip.MustParseAddr(c.local), "member.invalid:2379", func(string) (netip.Addr, error) {
			if c.route == "" {
				return netip.Addr{}, io.EOF
			}
			return netip.ParseAddr(c.route)
		})
		if got != c.want {
			t.Errorf("%v: got %s", c, got)
		}
	}
}
