package quorate_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"quorate.invalid/quorate"
)

func TestWithLockReleases(t *testing.T) {
	t.Parallel()
	ctx, q := connect(t)
	run := func(work func() error) (outcome any) {
		defer func() {
			if cause := recover(); cause != nil {
				outcome = cause
			}
		}()
		// Wait(0) fails if the call before has kept the lock.
		return q.WithLock(ctx, "releases", func(context.Context, *quorate.Guard) error { return work() },
			quorate.Wait(0), quorate.TTL(patience))
	}
	failed := errors.New("the work has failed")
	wantEqual[any](t, "an error", run(func() error { return failed }), failed)
	wantEqual[any](t, "a panic", run(func() error { panic("the work has panicked") }), "the work has panicked")
	wantEqual(t, "a success", run(func() error { return nil }), nil)
	wantEqual(t, "the contenders", countKeys(ctx, q, "releases/"), 0)
}

func TestLossCancelsTheWork(t *testing.T) {
	t.Parallel()
	ctx, q := connect(t)
	err := q.WithLock(ctx, "cancels", func(held context.Context, guard *quorate.Guard) error {
		must(q.Delete(ctx, guard.Key()))
		<-held.Done()
		e := wantError(t, errorOf(q.Get(held, "/any")), context.Canceled, quorate.ErrLockLost)
		wantEqual(t, "the kind", e.Kind, quorate.Reacquire)
		return held.Err()
	}, quorate.TTL(patience))
	wantError(t, err, quorate.ErrLockLost, context.Canceled)
}

func TestUnnoticedLossIsReported(t *testing.T) {
	t.Parallel()
	ctx, q := connect(t)
	err := q.WithLeadership(ctx, "unnoticed", "me", func(_ context.Context, leadership *quorate.Leadership) error {
		return errorOf(q.Delete(ctx, leadership.Key()))
	}, quorate.TTL(patience))
	wantError(t, err, quorate.ErrLockLost)
}

func TestClosingTheClientIsALoss(t *testing.T) {
	t.Parallel()
	// Close must not wait for the work that calls it.
	ctx, q := t.Context(), shared.Connect(t, quorate.WithTimeout(patience), quorate.WithShutdownWait(time.Hour))
	err := q.WithLock(ctx, "closing", func(held context.Context, _ *quorate.Guard) error {
		q.Close()
		<-held.Done()
		return nil
	}, quorate.TTL(patience))
	wantError(t, err, quorate.ErrLockLost, quorate.ErrClosed)
}

func TestGuardReportsThatTheClientHasReleasedIt(t *testing.T) {
	t.Parallel()
	ctx, q := connect(t)
	taken, returned := must(q.Lock(ctx, "taken", quorate.TTL(patience))), must(q.Lock(ctx, "returned", quorate.TTL(patience)))
	wantEqual(t, "the Close in time", returned.Close(), nil)
	q.Close()
	wantError(t, taken.Close(), quorate.ErrLockLost, quorate.ErrClosed)
	wantEqual(t, "the second Close", returned.Close(), nil)
}

func TestReleasedGuardWritesNothing(t *testing.T) {
	t.Parallel()
	ctx, q := connect(t)
	guard := must(q.Lock(ctx, "released", quorate.TTL(patience)))
	wantEqual(t, "the first Close", guard.Close(), nil)
	wantEqual(t, "the second Close", guard.Close(), nil)
	wantError(t, context.Cause(guard.Context()), quorate.ErrLockLost, quorate.ErrClosed)
	wantError(t, guard.Put(ctx, "/released", ""), quorate.ErrLockLost)
	wantError(t, errorOf(q.Get(ctx, "/released")), quorate.ErrKeyNotFound)
}

func TestShortestWaitWinsAFreeElection(t *testing.T) {
	t.Parallel()
	ctx, q := connect(t)
	leadership := must(q.Campaign(ctx, "free", "first", quorate.Wait(0), quorate.TTL(patience)))
	wantError(t, errorOf(q.Campaign(ctx, "free", "second", quorate.Wait(0))), quorate.ErrLockBusy)
	wantEqual(t, "the leader", *must(q.Leader(ctx, "free")), quorate.Leader{Term: leadership.Token(), Value: "first"})
}

func TestNestedLockInAnotherModeFails(t *testing.T) {
	t.Parallel()
	ctx, q := connect(t)
	exclusive, sharing := []quorate.LockOption{quorate.TTL(patience)}, []quorate.LockOption{quorate.TTL(patience), quorate.Shared()}
	for _, modes := range [][2][]quorate.LockOption{{exclusive, sharing}, {sharing, exclusive}} {
		inner := func(held context.Context, _ *quorate.Guard) error { return errorOf(q.Lock(held, "modes", modes[1]...)) }
		wantError(t, q.WithLock(ctx, "modes", inner, modes[0]...), quorate.ErrLockConflict)
	}
}

func TestDefaultOwnerJoinsNoHold(t *testing.T) {
	t.Parallel()
	ctx, q := connect(t)
	guard, owner := must(q.Lock(ctx, "unowned", quorate.Reentrant(), quorate.TTL(patience))), fmt.Sprint(must(os.Hostname()), ":", os.Getpid())
	wantEqual(t, "the contender names the process", strings.Contains(must(q.Get(ctx, guard.Key())).Value, owner), true)
	wantError(t, errorOf(q.Lock(ctx, "unowned", quorate.Reentrant(), quorate.Wait(0))), quorate.ErrLockBusy)
}

func TestNestedLockFailsOrJoins(t *testing.T) {
	t.Parallel()
	ctx, q := connect(t)
	later := make(chan error)
	err := q.WithLock(ctx, "nested", func(held context.Context, outer *quorate.Guard) error {
		derived, cancel := context.WithCancel(held)
		defer cancel()
		wantError(t, errorOf(q.Lock(derived, "nested")), quorate.ErrLockConflict)
		wantError(t, errorOf(q.Lock(held, "nested", quorate.Reentrant(), quorate.Shared())), quorate.ErrLockConflict)
		inner := must(q.Lock(held, "nested", quorate.Reentrant()))
		wantEqual(t, "the token", inner.Token(), outer.Token())
		wantEqual(t, "the inner Close", inner.Close(), nil)

		go func() { later <- errorOf(q.Lock(context.WithoutCancel(held), "nested", quorate.TTL(patience))) }()
		eventually(ctx, t, "a detached goroutine waits", func() bool { return countKeys(ctx, q, "nested/") == 2 })
		return outer.Put(held, "/nested", "")
	}, quorate.TTL(patience))
	wantEqual(t, "the work", err, nil)
	wantEqual(t, "the detached goroutine", <-later, nil)
}

func TestWaitingCallsOfOneOwnerJoin(t *testing.T) {
	t.Parallel()
	ctx, q := connect(t)
	rival, tokens := must(q.Lock(ctx, "owned", quorate.TTL(patience))), make(chan int64)
	for range 2 {
		go func() {
			tokens <- must(q.Lock(ctx, "owned", quorate.Reentrant(), quorate.Owner("a"), quorate.TTL(patience))).Token()
		}()
	}
	eventually(ctx, t, "the owner waits", func() bool { return countKeys(ctx, q, "owned/") == 2 })
	wantError(t, errorOf(q.Lock(ctx, "owned", quorate.Reentrant(), quorate.Owner("a"), quorate.Wait(0))), quorate.ErrLockBusy)
	rival.Close()
	wantEqual(t, "the tokens", <-tokens, <-tokens)
}

func TestRefusedLockNamesItsHolder(t *testing.T) {
	t.Parallel()
	ctx, q := connect(t)
	must(q.Lock(ctx, "/named", quorate.Owner("the nightly backup"), quorate.TTL(patience)))
	for _, wait := range []time.Duration{0, 50 * time.Millisecond} {
		wantText(t, wantError(t, errorOf(q.Lock(ctx, "/named", quorate.Wait(wait))), quorate.ErrLockBusy), "the nightly backup")
	}
}
