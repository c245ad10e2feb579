// Leases, and the part of a guard that is a lease.

package quorate

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	pb "quorate.invalid/quorate/internal/quoratev1"
)

// holding is a lease that the client renews until it is closed. It is counted in the client's holdings until it is
// closed or lost.
type holding struct {
	client  *Client
	renewal *renewal
	ttl     time.Duration
	ownsKey bool         // The lease is that of a lock, so a revoke that deletes nothing shows a loss.
	works   atomic.Int32 // The works that run under the lock.

	// A lock with a delay has a second lease. Only a release ends that lease early, and never after a loss.
	delayID int64
	release *pb.ReleaseRequest

	mu         sync.Mutex
	span       Span // Of a hold. It does not change once the program has the holding.
	unregister func()
	forgotten  bool // The lease is lost, and the client neither counts it nor refers to it.
	closed     bool
	result     error
}

// begin starts the renewals. After an error, the lease is revoked in the background.
func (h *holding) begin(ctx context.Context, id int64, requested time.Time, label string, reason Reason) error {
	c := h.client
	h.span = noTrace{}
	h.renewal = c.keeper.keep(id, h.delayID, h.ttl, requested, label, reason)
	if err := h.renewal.awaitProof(ctx); err != nil {
		_ = h.renewal.release() // err says more.
		h.endLater(h.free)
		return err
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	atClose, atLoss := context.AfterFunc(c.closing, func() { _ = h.close(true) }), context.AfterFunc(h.renewal.ctx, h.forget)
	h.unregister = func() {
		atClose()
		atLoss()
	}
	return nil
}

// forget lets a lost holding become garbage, even if the program never closes it.
// It does not revoke the lease, because the protected work may still be running.
func (h *holding) forget() {
	h.mu.Lock()
	defer h.mu.Unlock()
	if !h.closed {
		h.span.End(true)
		h.forgotten = true
		h.unregister()
		h.client.holdings.Done()
	}
}

// close gives the lease back once. If the client does so, the user of the lease has lost it.
func (h *holding) close(byClient bool) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	if !h.closed {
		h.closed = true
		h.unregister()
		h.result = h.giveBack(byClient)
		if h.endSpan(h.result); byClient {
			h.result = h.renewal.check()
		}
	}
	return h.result
}

func (h *holding) giveBack(byClient bool) error {
	lost := h.renewal.release()
	if h.forgotten && h.client.addHolding() != nil {
		return lost // The client is closing, and the lease expires.
	}
	if byClient && h.works.Load() > 0 {
		h.client.logger.Warn("quorate: the work still runs, so its lock ends by its TTL", "lock", h.renewal.label)
		h.client.holdings.Done()
		return lost
	}
	if lost != nil {
		h.endLater(h.revoke)
		return lost
	}
	deleted, failure := h.free(h.span.Context(h.client.alive))
	if failure != nil && failure.Reason != ErrLeaseNotFound {
		h.endLater(h.free)
		return failure
	}
	h.client.holdings.Done()
	switch {
	case failure != nil:
		return h.renewal.lostError("the lease has expired or was revoked")
	case deleted == 0 && h.ownsKey:
		return h.renewal.lostError(keyDeleted)
	}
	return nil
}

// free ends the holding without a lock delay.
func (h *holding) free(ctx context.Context) (deleted int64, failure *Error) {
	if h.delayID == 0 {
		return h.revoke(ctx)
	}
	c, out, attempts := h.client, new(pb.ReleaseResponse), 0
	failure = c.call(ctx, writesWithoutID, func(ctx context.Context, cn *conn) error {
		attempts++
		return unary(pb.Lock_Release_FullMethodName, h.release, out)(ctx, cn)
	})
	if failure != nil {
		return 0, failure
	}
	// The lock is free. If a revoke fails, an empty lease expires.
	if _, _ = h.revoke(ctx); out.Released {
		_, _ = c.revoke(ctx, h.delayID)
	}
	// An attempt whose answer was lost may have released the lock.
	if out.Released || attempts > 1 {
		return 1, nil
	}
	return 0, nil
}

func (h *holding) revoke(ctx context.Context) (deleted int64, failure *Error) {
	return h.client.revoke(ctx, h.renewal.id)
}

func (c *Client) revoke(ctx context.Context, id int64) (deleted int64, failure *Error) {
	in, out := &pb.RevokeRequest{LeaseId: id}, new(pb.RevokeResponse)
	failure = c.write(ctx, nil, pb.Lease_Revoke_FullMethodName, in, &in.Id, out)
	return out.Deleted, c.withoutWriteID(failure)
}

func (h *holding) endLater(end func(context.Context) (int64, *Error)) {
	h.client.dropHolding(h.ttl, func(ctx context.Context) *Error {
		_, failure := end(ctx)
		return failure
	})
}

// withoutWriteID is for writes that the caller cannot repeat.
func (c *Client) withoutWriteID(failure *Error) *Error {
	if failure != nil && failure.WriteID != nil {
		c.ids.acknowledge(failure.WriteID.sequence)
		failure.WriteID = nil
	}
	return failure
}

// Lease owns keys, which the cluster deletes when the lease ends. The client renews it until Close. See [OnLease].
type Lease struct{ holding holding }

// Lease grants a lease that ends ttl after its last renewal. ttl is at least 500 ms.
func (c *Client) Lease(ctx context.Context, ttl time.Duration) (*Lease, error) {
	if o := collect([]PutOption{TTL(ttl)}); o.err != nil {
		return nil, o.err
	}
	if err := c.addHolding(); err != nil {
		return nil, err
	}
	in, out, requested := &pb.GrantRequest{TtlMs: milliseconds(ttl)}, new(pb.GrantResponse), time.Now()
	if failure := c.write(ctx, nil, pb.Lease_Grant_FullMethodName, in, &in.Id, out); failure != nil {
		c.holdings.Done()
		// If the cluster has granted a lease, it has no keys and expires. So the caller can simply ask again.
		return nil, c.withoutWriteID(failure).withOutcome(HappenedNo)
	}
	l := &Lease{holding{client: c, ttl: time.Duration(out.TtlMs) * time.Millisecond}}
	if err := l.holding.begin(ctx, out.LeaseId, requested, "the lease", ErrLeaseNotFound); err != nil {
		return nil, err
	}
	return l, nil
}

// ID returns the id of the lease.
func (l *Lease) ID() int64 { return l.holding.renewal.id }

// Check returns [ErrLeaseNotFound] if the lease has ended, or may have ended. It asks no member.
func (l *Lease) Check() error { return l.holding.renewal.check() }

// Context ends when the lease is lost or closed. [context.Cause] then returns the error of [Lease.Check].
func (l *Lease) Context() context.Context { return l.holding.renewal.ctx }

// Close revokes the lease, which deletes its keys. It returns [ErrLeaseNotFound] if the lease was lost before, or if
// [Client.Close] has ended it. After another error, the client keeps trying in the background. Later calls return the
// same result.
func (l *Lease) Close() error { return l.holding.close(false) }
