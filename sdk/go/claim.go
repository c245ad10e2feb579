// The wait for a lock or a leadership. A claim keeps one id at every member, and so its position in the queue.

package quorate

import (
	"cmp"
	"context"
	"time"

	pb "quorate.invalid/quorate/internal/quoratev1"
)

const defaultLockTTL = 10 * time.Second

// claim is a request for a lock or a leadership.
type claim struct {
	name, label string
	id          uint64
	// ask makes one attempt. waitMs is 0 for a wait without a limit.
	ask func(ctx context.Context, cn *conn, ttlMs, waitMs uint64) (*pb.AcquireResponse, error)
	// withdraw leaves the queue, or releases a grant whose answer was lost.
	withdraw request
	tracer   Tracer
}

// acquire makes g the guard of a granted claim. After an error, no claim stays behind.
func (c *Client) acquire(ctx context.Context, g *Guard, cl claim, o *options) error {
	if o.err != nil {
		return o.err
	}
	if ctx.Err() != nil {
		return stopped(ctx, nil)
	}
	if err := c.refuseNested(ctx, cl.name, o); err != nil {
		return err
	}
	if err := c.addHolding(); err != nil {
		return err
	}
	wait := cl.tracer.StartWait(ctx, cl.name)
	h, err := c.awaitHold(wait.Context(ctx), cl, o)
	if wait.End(err != nil); err != nil {
		return err
	}
	h.beginSpan(cl.tracer.StartHold(ctx, cl.name, h.token))
	h.guards.Store(1)
	g.open(h)
	return nil
}

// awaitHold takes over the caller's count in the holdings.
func (c *Client) awaitHold(ctx context.Context, cl claim, o *options) (*hold, error) {
	var (
		ttl       = cmp.Or(o.ttl, defaultLockTTL).Truncate(time.Millisecond)
		requested = time.Now()
		granted   *pb.AcquireResponse
	)
	failure := c.awaitGrant(ctx, o.wait, func(ctx context.Context, cn *conn) (err error) {
		var waitMs uint64
		if o.wait != nil {
			waitMs = milliseconds(max(*o.wait, 0) - time.Since(requested))
		}
		granted, err = cl.ask(ctx, cn, milliseconds(ttl), waitMs)
		return err
	})
	if failure != nil {
		if failure.Happened == HappenedNo {
			c.holdings.Done()
		} else {
			c.dropHolding(ttl, func(ctx context.Context) *Error { return c.call(ctx, writesWithoutID, cl.withdraw) })
		}
		return nil, failure.withOutcome(HappenedNo)
	}
	c.monitor.sawQuorum()
	h := &hold{name: cl.name, owner: o.owner, mode: o.mode, key: string(granted.Key), token: granted.Token}
	h.client, h.ttl, h.ownsKey = c, ttl, true
	if h.delayID = granted.DelayLeaseId; h.delayID != 0 {
		h.release = &pb.ReleaseRequest{Name: []byte(cl.name), AcquireId: cl.id, Token: h.token}
	}
	if err := h.begin(ctx, granted.LeaseId, requested, cl.label, ErrLockLost); err != nil {
		return nil, err
	}
	h.watchKey(granted.Header)
	return h, nil
}

// awaitGrant repeats ask until the grant, a refusal or the limit. The outcome of an error says whether a claim may exist.
func (c *Client) awaitGrant(ctx context.Context, limit *time.Duration, ask request) *Error {
	// The attempts have no deadline, because a member removes a waiter whose deadline is near. They keep the caller's trace.
	waiting, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	defer context.AfterFunc(c.admitting, cancel)()
	defer context.AfterFunc(ctx, cancel)()

	var last *Error
	outcome := HappenedNo
	if limit != nil && *limit <= 0 {
		failure := c.call(waiting, writesWithoutID, ask)
		if failure == nil || waiting.Err() == nil {
			return failure
		}
		outcome = failure.Happened
	} else if limit != nil {
		// The member ends the wait. Its answer gets the time of a call. max guards against an overflow.
		defer time.AfterFunc(max(*limit, *limit+c.timeout), cancel).Stop()
	}
	for pauses := (backoff{limit: callPauseMax}); waiting.Err() == nil; {
		began := time.Now()
		failure := c.attempt(waiting, ask)
		if failure == nil {
			return nil
		}
		if failure.Happened != HappenedNo {
			outcome = HappenedUnknown
		}
		if time.Since(began) > refusalPause {
			// A member has served this attempt for a while. Its credentials may have been replaced since.
			pauses.failures = 0
			failure.temporary = failure.temporary || failure.Reason == ErrUnauthenticated && last == nil
		}
		if c.pool.isFinal(failure) {
			return failure.withOutcome(outcome)
		}
		if waiting.Err() == nil {
			last = failure
		}
		// A member keeps the position only for a moment, so the first retry does not pause.
		if pause := pauses.next(failure); pauses.failures > 1 || failure.retryAfter > 0 {
			c.sleep(waiting, pause)
		}
	}
	if c.admitting.Err() != nil {
		return closedError("client").withOutcome(outcome)
	}
	return stopped(ctx, last).withOutcome(outcome)
}
