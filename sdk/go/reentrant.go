// Nested locks. The cluster sees one hold, and the client counts its guards.

package quorate

import (
	"context"
	"time"

	pb "quorate.invalid/quorate/internal/quoratev1"
)

// scopeKey finds the lockScope in the context of a work.
type scopeKey struct {
	client *Client
	name   string
}

type lockScope struct {
	guard *Guard
	done  <-chan struct{} // Of the work's context.
}

type ownerKey struct{ name, owner string }

// ownedHold is the hold of an [Owner], or its wait. hold is set before ready is closed, and is nil after a failure.
type ownedHold struct {
	ready chan struct{}
	hold  *hold
}

// refuseNested fails if the caller would wait for its own work.
func (c *Client) refuseNested(ctx context.Context, name string, o *options) error {
	outer, ok := ctx.Value(scopeKey{c, name}).(lockScope)
	if !ok || outer.guard.Check() != nil || o.wait != nil && *o.wait <= 0 {
		return nil
	}
	canShare := o.mode == outer.guard.mode && o.mode != pb.LockMode_EXCLUSIVE && o.permits != 1
	// Another goroutine with a separate context may outlive the work, and then gets the lock.
	if canShare || ctx.Done() != outer.done && worksOnStack() == 0 {
		return nil
	}
	return newError(FixRequest, ErrLockConflict,
		"the caller already holds the %s, and would wait for itself; pass its guard on, or lock with Reentrant", outer.guard.renewal.label)
}

func (c *Client) lockReentrant(ctx context.Context, name string, o *options) (*Guard, error) {
	if outer, ok := ctx.Value(scopeKey{c, name}).(lockScope); ok && (o.owner == "" || o.owner == outer.guard.owner) {
		if g, err := outer.guard.join(o); g != nil || err != nil {
			return g, err
		}
	}
	if o.owner == "" {
		return c.lock(ctx, name, o)
	}
	key := ownerKey{name, o.owner}
	for {
		stored, exists := c.owned.LoadOrStore(key, &ownedHold{ready: make(chan struct{})})
		owned := stored.(*ownedHold)
		if !exists {
			return c.lockForOwner(ctx, key, owned, o)
		}
		if err := owned.await(ctx, name, o); err != nil {
			return nil, err
		}
		if owned.hold != nil && owned.hold.renewal.check() == nil {
			if g, err := owned.hold.join(o); g != nil || err != nil {
				return g, err
			}
		}
		c.owned.CompareAndDelete(key, owned)
	}
}

func (c *Client) lockForOwner(ctx context.Context, key ownerKey, owned *ownedHold, o *options) (*Guard, error) {
	defer close(owned.ready)
	forget := func() { c.owned.CompareAndDelete(key, owned) }
	g, err := c.lock(ctx, key.name, o)
	if err != nil {
		forget()
		return nil, err
	}
	owned.hold = g.hold
	context.AfterFunc(g.renewal.ctx, forget)
	return g, nil
}

// await waits for the owner's first call, and deducts that time from the limit in o.
func (h *ownedHold) await(ctx context.Context, name string, o *options) error {
	select {
	case <-h.ready:
		return nil
	default:
	}
	var over <-chan time.Time
	if began := time.Now(); o.wait != nil {
		over = time.After(*o.wait)
		defer func() { Wait(*o.wait - time.Since(began)).apply(o) }()
	}
	select {
	case <-h.ready:
		return nil
	case <-over:
		return newError(Retry, ErrLockBusy, "lock %s is busy: an earlier call of its owner still waits", name)
	case <-ctx.Done():
		return stopped(ctx, nil)
	}
}

// join returns another guard of the hold, or nil if its last guard was closed.
func (h *hold) join(o *options) (*Guard, error) {
	for n := h.guards.Load(); n > 0; n = h.guards.Load() {
		if o.mode != h.mode {
			return nil, newError(FixRequest, ErrLockConflict, "the caller holds the %s in another mode; use the same one", h.renewal.label)
		}
		if !h.guards.CompareAndSwap(n, n+1) {
			continue
		}
		g := new(Guard)
		if g.open(h); g.Check() != nil {
			return nil, g.Close()
		}
		return g, nil
	}
	return nil, nil
}
