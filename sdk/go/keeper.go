// Renews all leases of a client on one stream, and decides when a lease counts as lost.
//
// Each lease has its own timer, so a loss is reported in time whatever the stream does. A lease has at most one
// unanswered keep-alive, so an answer belongs to the recorded send time. A loss is final.
//
// A lease with a lock delay is renewed only after the delay's lease, and counts from the first of the two requests. So
// no fault lets the lease use up the delay.

package quorate

import (
	"cmp"
	"context"
	"sync"
	"time"

	pb "quorate.invalid/quorate/internal/quoratev1"
)

const (
	// The pause between streams is short, because leases expire meanwhile.
	keeperPauseMax = 100 * time.Millisecond
	// Timers stop while the machine is suspended, so a lease looks at the clock at least this often.
	clockInterval = time.Second
)

// patience is the longest wait for the answer to a keep-alive or heartbeat. Then another member is asked.
func patience(ttl time.Duration) time.Duration { return min(ttl/4, 2*time.Second) }

// safeLife is how long a lease counts as held after a confirmed send. The margin covers the drift between clocks.
func safeLife(ttl time.Duration) time.Duration { return ttl - max(min(ttl/10, time.Second), ttl/100) }

type keeper struct {
	client *Client

	mu      sync.Mutex // Also guards the renewals.
	leases  map[int64]*renewal
	delays  map[int64]*renewal // By delayID.
	running bool
	abandon context.CancelCauseFunc // Ends the present attempt. Nil between attempts.
	stream  *stream                 // Nil until the attempt has opened it.
	failure *Error                  // Why the last stream ended, until the next answer.
}

// renewal keeps one lease alive.
type renewal struct {
	keeper  *keeper
	id      int64
	delayID int64 // The lease of a lock delay, or 0.
	ttl     time.Duration
	label   string // The lease or lock, for messages.
	reason  Reason // Of the error after a loss.
	ctx     context.Context
	end     context.CancelCauseFunc
	proven  chan struct{} // Closed when confirmed is a true send time.

	unproven  bool
	confirmed time.Time // When the last confirmed request was sent.
	asked     time.Time // When the unconfirmed renewal became due or was sent. Zero without one.
	waiting   time.Time // The same for its present request. It is later than asked once the delay's lease is renewed.
	timer     *time.Timer
}

// keep starts to renew a lease that was granted just now, and first requested at the given time.
func (k *keeper) keep(id, delayID int64, ttl time.Duration, requested time.Time, label string, reason Reason) *renewal {
	r := &renewal{keeper: k, id: id, delayID: delayID, ttl: ttl, label: label, reason: reason, confirmed: requested}
	r.ctx, r.end = context.WithCancelCause(context.Background())
	r.proven = make(chan struct{})
	// After a long wait, only a renewal shows how long the lease will last.
	if r.unproven = elapsed(requested) >= ttl/4; r.unproven {
		r.confirmed = time.Now()
	} else {
		close(r.proven)
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	k.leases[id] = r
	if delayID != 0 {
		k.delays[delayID] = r
	}
	r.timer = time.AfterFunc(clockInterval, func() {
		k.mu.Lock()
		defer k.mu.Unlock()
		r.advance()
	})
	r.advance()
	return r
}

// awaitProof returns nil once the lease is known to be held.
func (r *renewal) awaitProof(ctx context.Context) error {
	select {
	case <-r.proven:
	case <-r.ctx.Done():
	case <-r.keeper.client.admitting.Done():
		return closedError("client")
	case <-ctx.Done():
		return stopped(ctx, nil)
	}
	return r.check()
}

// advance does what is due, and sets the timer.
func (r *renewal) advance() {
	if !r.isHeld() {
		return
	}
	k, age := r.keeper, elapsed(r.confirmed)
	next := r.ttl/3 - age
	if r.asked.IsZero() && (next <= 0 || r.unproven) {
		r.ask()
	}
	if !r.asked.IsZero() {
		if next = patience(r.ttl) - time.Since(r.waiting); next <= 0 {
			if k.abandon != nil {
				k.abandon(errLate)
			}
			next = patience(r.ttl)
		}
	}
	r.timer.Reset(min(next, safeLife(r.ttl)-age, clockInterval))
}

func (r *renewal) ask() {
	k := r.keeper
	r.beginWait()
	if k.stream != nil {
		k.stream.send(&pb.KeepAliveRequest{LeaseId: cmp.Or(r.delayID, r.id)})
	} else if !k.running {
		k.running = true
		k.client.spawn(k.run)
	}
}

func (r *renewal) beginWait() {
	r.asked = time.Now()
	r.waiting = r.asked
}

func (r *renewal) isHeld() bool {
	if r.ctx.Err() == nil && elapsed(r.confirmed) >= safeLife(r.ttl) {
		why := "no keep-alive was confirmed in time"
		if failure := r.keeper.failure; failure != nil {
			why += ": " + failure.Message
		}
		r.stop(r.lostError(why))
	}
	return r.ctx.Err() == nil
}

func (r *renewal) lostError(why string) *Error {
	return newError(Reacquire, r.reason, "%s is lost: %s", r.label, why)
}

func (r *renewal) stop(cause *Error) {
	r.end(cause)
	r.timer.Stop()
	delete(r.keeper.leases, r.id)
	delete(r.keeper.delays, r.delayID)
}

func (r *renewal) check() error {
	r.keeper.mu.Lock()
	defer r.keeper.mu.Unlock()
	r.isHeld()
	return context.Cause(r.ctx)
}

func (r *renewal) lose(why string) {
	r.keeper.mu.Lock()
	defer r.keeper.mu.Unlock()
	r.stop(r.lostError(why))
}

// release stops the renewals. It returns the loss, if there was one before.
func (r *renewal) release() error {
	r.keeper.mu.Lock()
	defer r.keeper.mu.Unlock()
	if !r.isHeld() {
		return context.Cause(r.ctx)
	}
	r.stop(r.endedError("was released"))
	return nil
}

func (r *renewal) endedError(how string) *Error {
	ended := newError(Reacquire, r.reason, "%s %s", r.label, how)
	ended.causes = []error{ErrClosed}
	return ended
}

// run keeps a stream open. It returns when a stream ends and the client has no leases.
func (k *keeper) run() {
	c, pauses := k.client, backoff{limit: keeperPauseMax}
	for {
		ctx, abandon := context.WithCancelCause(c.closing)
		k.mu.Lock()
		k.abandon = abandon
		// Each attempt gets the whole patience.
		k.forEachUnanswered((*renewal).beginWait)
		k.mu.Unlock()

		failure := c.attempt(ctx, func(ctx context.Context, cn *conn) error { return k.serve(ctx, cn, &pauses) })
		abandon(nil)

		k.mu.Lock()
		k.abandon, k.stream, k.failure = nil, nil, failure
		again := len(k.leases) > 0 && c.closing.Err() == nil
		k.running = again
		k.mu.Unlock()
		if !again {
			return
		}
		c.logger.Debug("quorate: opening a new stream for keep-alives", "error", failure.Message)
		pause := pauses.next(failure)
		if failure.retryAfter == 0 {
			pause = min(pause, keeperPauseMax)
		}
		c.sleep(c.closing, pause)
	}
}

func (k *keeper) forEachUnanswered(f func(*renewal)) {
	for _, r := range k.leases {
		if !r.asked.IsZero() {
			f(r)
			r.advance()
		}
	}
}

func (k *keeper) serve(ctx context.Context, cn *conn, pauses *backoff) error {
	s, err := openStream(ctx, cn, pb.Lease_KeepAlive_FullMethodName)
	if err != nil {
		return err
	}
	defer s.close()
	k.mu.Lock()
	k.stream = s
	k.forEachUnanswered((*renewal).ask)
	k.mu.Unlock()
	for {
		var answer pb.KeepAliveResponse
		if err := s.receive(&answer); err != nil {
			return err
		}
		pauses.failures = 0
		k.answered(&answer)
		k.client.monitor.sawQuorum()
	}
}

func (k *keeper) answered(answer *pb.KeepAliveResponse) {
	k.mu.Lock()
	defer k.mu.Unlock()
	r := cmp.Or(k.leases[answer.LeaseId], k.delays[answer.LeaseId])
	switch {
	case r == nil || !r.isHeld():
	case answer.TtlMs == 0 && answer.LeaseId == r.id: // A revoked delay does not end the session.
		r.stop(r.lostError("the lease has expired or was revoked"))
	case r.asked.IsZero():
	case answer.LeaseId == r.delayID:
		r.waiting = time.Now()
		k.stream.send(&pb.KeepAliveRequest{LeaseId: r.id})
	default:
		r.confirmed, r.asked = r.asked, time.Time{}
		r.ttl = time.Duration(answer.TtlMs) * time.Millisecond
		if r.unproven {
			r.unproven = false
			close(r.proven)
		}
		r.advance()
	}
	k.failure = nil
}
