package quorate_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"quorate.invalid/quorate"
)

func TestLeadCampaignsAgainOnlyAfterErrorsOfTheCluster(t *testing.T) {
	t.Parallel()
	own := &quorate.Error{Kind: quorate.FixRequest, Reason: quorate.ErrPrecondition}
	busy := &quorate.Error{Kind: quorate.Retry, Reason: quorate.ErrLockBusy}
	// Only the last result of each list ends the leader.
	for name, results := range map[string][]error{
		"outage": {fmt.Errorf("wrapped: %w", &quorate.Error{Kind: quorate.RetrySameID}), errors.Join(own, &quorate.Error{Kind: quorate.Retry}), nil},
		"lease":  {&quorate.Error{Kind: quorate.Reacquire}, own},
		"login":  {&quorate.Error{Kind: quorate.FixRequest, Reason: quorate.ErrUnauthenticated}, busy},
	} {
		ctx, q, lines := connectWithLog(t)
		runs := 0
		err := q.Lead(ctx, "/lead/"+name, "", func(context.Context, *quorate.Leadership) error {
			runs++
			return results[min(runs, len(results))-1]
		}, quorate.TTL(patience))
		wantEqual(t, name, err, results[len(results)-1])
		wantEqual(t, "the runs", runs, len(results))
		lines.want(t, "campaigning again", "has ended for good")
	}
}

func TestOnlyUnaskedEndsAreLogged(t *testing.T) {
	t.Parallel()
	ctx, q, lines := connectWithLog(t)
	wantError(t, q.Every(ctx, "/ends/", patience, nil), quorate.ErrInvalidArgument)
	wantError(t, q.Lead(ctx, "/ends/", "", nil), quorate.ErrInvalidArgument)
	wantEqual[any](t, "the panic", panicOf(func() {
		q.Lead(ctx, "/ends", "", func(context.Context, *quorate.Leadership) error { panic("bug") }, quorate.TTL(patience))
	}), "bug")
	lines.want(t, "job has ended for good", "leader has ended for good", "panicked")

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	err := q.Lead(ctx, "/ends", "", func(context.Context, *quorate.Leadership) error {
		cancel()
		return nil
	}, quorate.TTL(patience))
	wantEqual(t, "the result", err, nil)
	lines.want(t)
}

func TestOwnOldTermDoesNotEndALimitedWait(t *testing.T) {
	t.Parallel()
	ctx, q := connect(t)
	var old *quorate.Guard
	err := q.Lead(ctx, "/old-term", "", func(held context.Context, _ *quorate.Leadership) error {
		if old != nil {
			return nil
		}
		// This guard keeps the key for a while, as a failed resignation does.
		old = must(q.Lock(held, "/old-term", quorate.Reentrant()))
		time.AfterFunc(time.Second, func() { old.Close() })
		return &quorate.Error{Kind: quorate.Retry}
	}, quorate.Wait(0), quorate.TTL(patience))
	wantEqual(t, "the result", err, nil)
}
