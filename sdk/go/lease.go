// Leases, and the part of a guard that is a lease.

package quorate

import (
	"context"
	"sync"
	"time"

	pb "quorate.invalid/quorate/internal/quoratev1"
)

// holding is a lease that the client renews until it is closed. It is counted in the client's holdings.
type holding struct {
	client  *Client
	renewal *renewal
	ttl     time.Duration
	ownsKey bool // The lease is that of a lock, so a revoke that deletes nothing shows a loss.

	mu         sync.Mutex
	unregister func() bool
	closed     bool
	result     error
}

// begin starts the renewals. After an error, the lease is revoked in the background.
func (h *holding) begin(ctx context.Context, id int64, requested time.Time, label string, reason Reason) error {
	c := h.client
	h.renewal = c.keeper.keep(id, h.ttl, requested, label, reason)
	if err := h.renewal.awaitProof(ctx); err != nil {
		_ = h.renewal.release() // err says more.
		h.revokeLater()
		return err
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.unregister = context.AfterFunc(c.closing, func() { _ = h.close(true) })
	return nil
}

// close gives the lease back once. If the client does so, the user of the lease has lost it.
func (h *holding) close(byClient bool) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	if !h.closed {
		h.closed = true
		h.unregister()
		if h.result = h.giveBack(); byClient {
			h.result = h.renewal.check()
		}
	}
	return h.result
}

func (h *holding) giveBack() error {
	if lost := h.renewal.release(); lost != nil {
		h.revokeLater()
		return lost
	}
	deleted, failure := h.revoke(h.client.alive)
	if failure != nil && failure.Reason != ErrLeaseNotFound {
		h.revokeLater()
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

func (h *holding) revoke(ctx context.Context) (deleted int64, failure *Error) {
	in, out := &pb.RevokeRequest{LeaseId: h.renewal.id}, new(pb.RevokeResponse)
	failure = h.client.write(ctx, nil, pb.Lease_Revoke_FullMethodName, in, &in.Id, out)
	return out.Deleted, h.client.withoutWriteID(failure)
}

func (h *holding) revokeLater() {
	h.client.dropHolding(h.ttl, func(ctx context.Context) *Error {
		_, failure := h.revoke(ctx)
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
