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

	pb "quorate.invalid/quorate/internal/quoratev1"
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
			"6s critical: the health function has returned an unknown result",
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

func TestUnclearResultIsCritical(t *testing.T) {
	for _, err := range []error{Health(""), Health("PASSING"), errors.Join(Passing, io.EOF), errors.Join(Warning, Critical)} {
		if got := resultOf(err); got.health != Critical {
			t.Errorf("%q: got %v", err, got)
		}
	}
}

// No host has an address of TEST-NET. The test only binds sockets, and sends nothing.
func TestLostAddressIsFoundAgain(t *testing.T) {
	const lost, next, kept = "203.0.113.2", "203.0.113.3", "127.0.0.1"
	for _, c := range []struct {
		isNamed            bool
		known, found, want string
	}{
		{known: "", found: kept, want: kept},
		{known: kept, found: next, want: kept},
		{known: lost, found: next, want: next},
		{known: lost, found: kept, want: lost},
		{isNamed: true, known: lost, found: next, want: lost},
	} {
		r := &Registration{instance: &pb.Instance{Address: c.known}, findsAddress: !c.isNamed}
		if r.lacksAddress() {
			r.setAddress(c.found)
		}
		if got := r.Instance().Address; got != c.want {
			t.Errorf("%+v: got %s", c, got)
		}
	}
}

func TestAddressIsCheckedAtEachHeartbeat(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const lost, next = "203.0.113.2", "203.0.113.3"
		r := &Registration{
			client: &Client{alive: t.Context()}, ttl: 3 * time.Second,
			instance: &pb.Instance{Address: lost}, findsAddress: true, changed: make(chan struct{}, 1),
		}
		found := []string{"127.0.0.1", lost, next}
		go r.followAddress(t.Context(), func(context.Context) (address string) {
			address, found = found[0], found[1:]
			return address
		})
		began := time.Now()
		<-r.changed
		if got := r.Instance().Address; got != next || time.Since(began) != 3*time.Second {
			t.Fatalf("got %s after %v", got, time.Since(began))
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
