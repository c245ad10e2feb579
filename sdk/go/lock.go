// Locks and their guards.

package quorate

import (
	"context"
	"errors"
	"time"

	pb "quorate.invalid/quorate/internal/quoratev1"
)

const (
	// A lock that is released sooner is not watched, because the watch would cost as much as the lock. The watch starts
	// at the revision of the grant, so it also reports an earlier deletion.
	unwatchedTime = 20 * time.Millisecond

	keyDeleted = "its key was deleted, by a forced release or the end of its lease"
)

// Guard is a held lock. It counts as lost before the cluster can grant the lock to another caller, and as soon as the
// client sees a forced release. A loss is final. Always close a guard, also after a loss.
//
// A process can be paused between a check and its next step. So write keys with [Guard.Put] or [Fenced], and let other
// stores check [Guard.Token].
type Guard struct {
	holding
	key   string
	token int64
}

// Lock waits until the caller holds the lock, which is exclusive by default. Waiters are served in order.
// Do not use names below other locks, such as "a/b" beside "a". A lock is not re-entrant.
func (c *Client) Lock(ctx context.Context, name string, opts ...LockOption) (*Guard, error) {
	o, id, g := collect(opts), randomID(), new(Guard)
	ask := func(ctx context.Context, cn *conn, ttlMs, waitMs uint64) (*pb.AcquireResponse, error) {
		in := &pb.AcquireRequest{
			Name: []byte(name), AcquireId: id, TtlMs: ttlMs, WaitMs: waitMs,
			Mode: o.mode, Permits: uint32(o.permits), Owner: o.owner,
		}
		if o.wait != nil && *o.wait <= 0 {
			in.TryOnly, in.WaitMs = true, 0
		}
		return pb.NewLockClient(cn.channel).Acquire(ctx, in)
	}
	withdraw := unary(pb.Lock_Release_FullMethodName, &pb.ReleaseRequest{Name: []byte(name), AcquireId: id}, new(pb.ReleaseResponse))
	if err := c.acquire(ctx, g, claim{"lock " + name, ask, withdraw}, o); err != nil {
		return nil, err
	}
	return g, nil
}

// WithLock runs work while it holds the lock, and releases the lock afterwards, also after a panic. A loss cancels the
// context of work, and adds [ErrLockLost] to the result.
//
// If the result has a failed write, its [Error.Happened] says whether the work is safe to repeat.
//
// A release that no member confirms is not an error, because the work is done. The lock then expires.
func (c *Client) WithLock(ctx context.Context, name string, work func(context.Context, *Guard) error, opts ...LockOption) error {
	g, err := c.Lock(ctx, name, opts...)
	if err != nil {
		return err
	}
	return g.scope(ctx, func(ctx context.Context) error { return work(ctx, g) })
}

func (g *Guard) scope(ctx context.Context, work func(context.Context) error) (err error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(g.Context(), func() { cancel(context.Cause(g.Context())) })()
	defer func() {
		var loss error
		if released := g.Close(); errors.Is(released, ErrLockLost) {
			loss = released
		} else if released != nil {
			g.client.logger.Warn("quorate: the release was not confirmed", "lock", g.renewal.label, "error", released)
		}
		// The error of work comes first, because errors.As must find a write whose outcome is unknown.
		if err == nil {
			err = loss
		} else if loss != nil && !errors.Is(err, ErrLockLost) {
			err = errors.Join(err, loss)
		}
	}()
	return work(ctx)
}

// Token returns the fencing token, which is larger than those of all earlier holders. Send it with each write to the
// protected resource, which must refuse smaller tokens. Of a leadership, the token is the term.
func (g *Guard) Token() int64 { return g.token }

// Key returns the key that exists as long as the hold.
func (g *Guard) Key() string { return g.key }

// Check returns [ErrLockLost] if the lock is lost or released. It reads the clock, and asks no member.
func (g *Guard) Check() error { return g.renewal.check() }

// Context ends when the lock is lost or released. [context.Cause] then returns the error of [Guard.Check], which after a
// release also matches [ErrClosed].
func (g *Guard) Context() context.Context { return g.renewal.ctx }

// Put is [Client.Put] with [Fenced].
func (g *Guard) Put(ctx context.Context, key, value string, opts ...PutOption) error {
	_, err := g.client.Put(ctx, key, value, append([]PutOption{Fenced(g)}, opts...)...)
	return err
}

// Delete is [Client.Delete] with [Fenced].
func (g *Guard) Delete(ctx context.Context, key string, opts ...DeleteOption) error {
	_, err := g.client.Delete(ctx, key, append([]DeleteOption{Fenced(g)}, opts...)...)
	return err
}

// Txn is [Client.Txn] with [Fenced].
func (g *Guard) Txn(ctx context.Context, txn Txn, opts ...TxnOption) (TxnResult, error) {
	return g.client.Txn(ctx, txn, append([]TxnOption{Fenced(g)}, opts...)...)
}

// Close releases the lock. It returns [ErrLockLost] if the lock was lost before, or if [Client.Close] has released it.
// After another error, the client keeps trying in the background. Later calls return the same result.
func (g *Guard) Close() error { return g.close(false) }

func (g *Guard) wire() *pb.Fence {
	if g == nil {
		return nil
	}
	return &pb.Fence{Key: []byte(g.key), Token: g.token}
}

// watchKey reports the deletion of the guard's key as a loss.
func (g *Guard) watchKey(granted *pb.Header) {
	c := g.client
	c.spawn(func() {
		ended := make(chan *Error, 1)
		sub := &subscription{
			key: g.key, snapshot: true, cluster: granted.GetClusterId(),
			next: max(granted.GetRevision(), g.token) + 1, seen: granted.GetRevision(),
			deliver: g.keyChanged, end: func(failure *Error) { offer(ended, failure) },
		}
		defer c.watches.remove(sub)
		// If the right to read the key is missing, the lease and the fence still protect the holder.
		for pause := unwatchedTime; c.sleep(g.Context(), pause); pause = refusalPause {
			c.watches.add(sub)
			select {
			case failure := <-ended:
				c.logger.Debug("quorate: cannot watch the key of a lock", "key", g.key, "error", failure)
			case <-g.Context().Done():
			}
		}
	})
}

func (g *Guard) keyChanged(u update) (more bool) {
	deleted := u.snapshot && len(u.events) == 0
	for _, event := range u.events {
		deleted = deleted || event.Kind == pb.Event_DELETE || event.Kv.GetCreateRevision() != g.token
	}
	if deleted {
		g.renewal.lose(keyDeleted)
	}
	return true
}
