package quorate_test

import (
	"context"
	"errors"
	"testing"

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
	ctx, q := connect(t)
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
