// Attempts and retries. A write whose outcome is unknown is repeated only under its write id, or if it is idempotent.

package quorate

import (
	"context"
	"math/rand/v2"
	"time"

	"google.golang.org/grpc/metadata"

	pb "quorate.invalid/quorate/internal/quoratev1"
)

const (
	pauseMin = 10 * time.Millisecond
	// A cluster that has lost its leader elects another within half a second.
	callPauseMax   = 250 * time.Millisecond
	streamPauseMax = 500 * time.Millisecond
	// Background work waits this long after a refusal that only an operator can lift.
	refusalPause = time.Second
	// No retry starts with less time than this. It would be cut off, and leave the outcome unknown.
	lastAttemptMin = 50 * time.Millisecond
)

// effect says whether a call changes the cluster, so that its outcome can be unknown.
type effect int

const (
	reads           effect = iota
	writesWithID           // A refusal can settle the outcome of earlier attempts.
	writesWithoutID        // A refusal says nothing about earlier attempts. The request must be idempotent.
	writesLarge            // Like writesWithID, but an attempt has all the time: a repetition would queue behind it on a thin link.
)

// request is one attempt of a call, or the whole life of one stream.
type request func(ctx context.Context, cn *conn) error

func unary(method string, in, out any) request {
	return func(ctx context.Context, cn *conn) error {
		err := cn.invoke(ctx, method, in, out)
		if read, ok := in.(interface{ GetRead() *pb.ReadOptions }); err == nil && (!ok || !read.GetRead().GetSerializable()) {
			cn.client.monitor.sawQuorum()
			cn.client.pool.countCall()
		}
		return err
	}
}

// attempt runs do once at the current endpoint, after the handshake and the login.
func (c *Client) attempt(ctx context.Context, do request) (failure *Error) {
	if c.alive.Err() != nil {
		return closedError("client")
	}
	cn := c.pool.take()
	defer func() {
		if c.pool.give(cn, failure); failure != nil && failure.fault != faultNone {
			c.monitor.failed(failure, false)
		}
	}()
	return c.attemptAt(ctx, cn, do)
}

// attemptAt reports its outcome neither to the pool nor to the monitor.
func (c *Client) attemptAt(ctx context.Context, cn *conn, do request) *Error {
	token, failure := c.prepare(ctx, cn)
	if failure != nil {
		failure = failure.withOutcome(HappenedNo)
		failure.decisive = false
		return failure
	}
	// The caller's metadata is meant for other servers, and may hold their credentials.
	if token != "" {
		ctx = metadata.NewOutgoingContext(ctx, metadata.MD{"authorization": {"Bearer " + token}})
	} else if _, ok := metadata.FromOutgoingContext(ctx); ok {
		ctx = metadata.NewOutgoingContext(ctx, nil)
	}
	if parent := c.tracer.Traceparent(ctx); parent != "" {
		ctx = metadata.AppendToOutgoingContext(ctx, "traceparent", parent)
	}
	err := do(ctx, cn)
	cn.answered.Store(true)
	if err == nil {
		cn.quietTicks.Store(0)
		return nil
	}
	failure = cn.explain(ctx, err)
	if failure.Reason == ErrUnauthenticated && c.login != nil && c.login.refused(token) {
		failure.temporary = true
	}
	return failure
}

func (c *Client) prepare(ctx context.Context, cn *conn) (token string, failure *Error) {
	if !cn.connected.Load() {
		select {
		case <-cn.ready:
		case <-ctx.Done():
			return "", cn.explain(ctx, ctx.Err())
		}
	}
	if cn.failure != nil || c.login == nil {
		return "", cn.failure
	}
	return c.login.token(ctx, cn)
}

// call repeats do until it succeeds, fails for good, or runs out of time.
func (c *Client) call(ctx context.Context, kind effect, do request) *Error {
	now := time.Now()
	deadline := now.Add(c.timeout)
	if limit, ok := ctx.Deadline(); ok && limit.Before(deadline) {
		deadline = limit
	}
	total := deadline.Sub(now)
	var (
		last    *Error
		outcome = HappenedNo
		pauses  = backoff{limit: callPauseMax}
	)
	for left := total; left > 0 && ctx.Err() == nil && c.alive.Err() == nil; left = time.Until(deadline) {
		// One address may be a load balancer, so its first attempt also leaves time for a new connection.
		share := left
		if last == nil || c.pool.hasChoice() {
			share = min(left, total/5*2)
		}
		failure := c.attemptWithin(ctx, kind, share, left, do)
		if failure == nil {
			return nil
		}
		settles := kind != writesWithoutID && failure.decisive
		if kind != reads && outcome != HappenedYes && (settles || failure.Happened != HappenedNo) {
			outcome = failure.Happened
		}
		left = time.Until(deadline)
		if c.pool.isFinal(failure) || failure.retryAfter > 0 && failure.retryAfter >= left {
			return c.monitor.gaveUp(failure.withOutcome(outcome))
		}
		// An attempt that the deadline has cut off says less than the failure before it.
		if last == nil || left > 0 || failure.Reason != "" {
			last = failure
		}
		pause := pauses.next(failure)
		if pause+min(total/10, lastAttemptMin) >= left {
			pause = left
		}
		c.sleep(ctx, pause)
	}
	if c.alive.Err() != nil {
		return closedError("client").withOutcome(outcome)
	}
	if last == nil { // The context had ended before the call.
		return stopped(ctx, nil)
	}
	return c.monitor.gaveUp(stopped(ctx, last).withOutcome(outcome))
}

// attemptWithin gives an attempt its share of the call's time. A large request or answer may use all that is left.
func (c *Client) attemptWithin(ctx context.Context, kind effect, share, left time.Duration, do request) *Error {
	if kind == writesWithID || kind == writesWithoutID {
		left = share
	}
	ctx, cancel := context.WithTimeout(ctx, left)
	defer cancel()
	if share == left {
		return c.attempt(ctx, do)
	}
	brief, stop := c.untilStalled(ctx, share)
	defer stop()
	if kind == reads {
		return c.attempt(brief, do)
	}
	if failure := c.attempt(brief, proveQuorum); failure != nil && failure.temporary {
		return failure.withOutcome(HappenedNo)
	}
	return c.attempt(ctx, do)
}

func (c *Client) read(ctx context.Context, method string, in, out any) error {
	return c.call(ctx, reads, unary(method, in, out)).orNil()
}

// backoff gives the pauses between attempts: random times below a limit that doubles.
type backoff struct {
	limit    time.Duration
	failures int
}

func (b *backoff) next(failure *Error) time.Duration {
	b.failures++
	switch {
	case failure.retryAfter > 0:
		return failure.retryAfter + rand.N(failure.retryAfter/4)
	case !failure.temporary:
		return refusalPause
	}
	return rand.N(min(pauseMin<<min(b.failures-1, 10), b.limit))
}
