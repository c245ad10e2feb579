// Locks and their guards.

package quorate

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	pb "quorate.invalid/quorate/internal/quoratev1"
)

const (
	// A lock that is released sooner is not watched, because the watch would cost as much as the lock. The watch starts
	// at the revision of the grant, so it also reports an earlier deletion.
	unwatchedTime = 20 * time.Millisecond

	keyDeleted = "its key was deleted, by a forced release or the end of its lease"
)

// processOwner names the holder of a lock without an [Owner]. It plays no part in [Reentrant].
var processOwner = sync.OnceValue(func() string {
	const bytesMax = 256 // A member refuses a longer owner.
	host, _ := os.Hostname()
	pid := fmt.Sprint(":", os.Getpid())
	return cmp.Or(strings.ToValidUTF8(host[:min(len(host), bytesMax-len(pid))], ""), "unknown") + pid
})

// Guard is a held lock. It counts as lost before the cluster can grant the lock to another caller, and as soon as the
// client sees a forced release. A loss is final. Always close a guard, also after a loss.
//
// A process can be paused between a check and its next step. So write keys with [Guard.Put] or [Fenced], and let other
// stores check [Guard.Token].
type Guard struct {
	*hold
	ctx    context.Context
	cancel context.CancelCauseFunc
	leave  func() error
	left   atomic.Bool
}

// hold is a granted lock. It has several guards only if it is reentrant.
type hold struct {
	holding
	name, owner string
	mode        pb.LockMode
	key         string
	token       int64
	guards      atomic.Int32
}

// open makes g a guard of h, which has counted it.
func (g *Guard) open(h *hold) {
	g.hold = h
	g.ctx, g.cancel = context.WithCancelCause(h.span.Context(h.renewal.ctx))
	unregister := context.AfterFunc(h.client.working, func() { _ = g.Check() })
	atLoss := context.AfterFunc(h.renewal.ctx, func() { unregister() })
	g.leave = sync.OnceValue(func() (err error) {
		atLoss()
		unregister()
		lost := g.Check()
		g.cancel(h.renewal.endedError("was released"))
		g.left.Store(true)
		if h.guards.Add(-1) == 0 {
			err = h.close(false)
		}
		if lost != nil {
			return lost
		}
		return err
	})
}

// Lock waits until the caller holds the lock, which is exclusive by default. Waiters are served in order.
// Do not use names below other locks, such as "a/b" beside "a".
//
// Inside the work of [Client.WithLock] for the same name, Lock fails with [ErrLockConflict], unless it is [Reentrant].
func (c *Client) Lock(ctx context.Context, name string, opts ...LockOption) (*Guard, error) {
	o := collect(opts)
	if o.reentrant && o.err == nil && ctx.Err() == nil {
		return c.lockReentrant(ctx, name, o)
	}
	return c.lock(ctx, name, o)
}

func (c *Client) lock(ctx context.Context, name string, o *options) (*Guard, error) {
	id, g := randomID(), new(Guard)
	ask := func(ctx context.Context, cn *conn, ttlMs, waitMs uint64) (*pb.AcquireResponse, error) {
		in := &pb.AcquireRequest{
			Name: []byte(name), AcquireId: id, TtlMs: ttlMs, WaitMs: waitMs,
			Mode: o.mode, Permits: uint32(o.permits), Owner: cmp.Or(o.owner, processOwner()), LockDelayMs: uint64(o.delay.Milliseconds()),
		}
		if o.wait != nil && *o.wait <= 0 {
			in.TryOnly, in.WaitMs = true, 0
		}
		return pb.NewLockClient(cn.channel).Acquire(ctx, in)
	}
	withdraw := unary(pb.Lock_Release_FullMethodName, &pb.ReleaseRequest{Name: []byte(name), AcquireId: id}, new(pb.ReleaseResponse))
	if err := c.acquire(ctx, g, claim{name, "lock " + name, id, ask, withdraw, c.tracer}, o); err != nil {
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

// scope runs work, and closes the guard. worksOnStack looks for its name.
func (g *Guard) scope(ctx context.Context, work func(context.Context) error) (err error) {
	ctx, cancel := context.WithCancelCause(g.span.Context(ctx))
	defer cancel(nil)
	defer context.AfterFunc(g.Context(), func() { cancel(context.Cause(g.Context())) })()
	defer func() {
		var loss error
		if released := g.Close(); errors.Is(released, ErrLockLost) {
			loss = released
		} else if released != nil {
			g.client.logger.Log(ctx, g.client.levelOf(released), "quorate: the release was not confirmed", "lock", g.renewal.label, "error", released)
		}
		// The error of work comes first, because errors.As must find a write whose outcome is unknown.
		if err == nil {
			err = loss
		} else if loss != nil && !errors.Is(err, ErrLockLost) {
			err = errors.Join(err, loss)
		}
	}()
	// The work is counted before the check. So Client.Close either waits for it, or it does not begin.
	g.client.count(&g.client.works, 1)
	defer g.client.count(&g.client.works, -1)
	g.works.Add(1)
	defer g.works.Add(-1)
	if err := g.Check(); err != nil {
		return err
	}
	return work(context.WithValue(ctx, scopeKey{g.client, g.name}, lockScope{g, ctx.Done()}))
}

// Token returns the fencing token, which is larger than those of all earlier holders. Send it with each write to the
// protected resource, which must refuse smaller tokens. Of a leadership, the token is the term.
func (g *Guard) Token() int64 { return g.token }

// Key returns the key that exists as long as the hold.
func (g *Guard) Key() string { return g.key }

// Check returns [ErrLockLost] if the lock is lost or released, or the client is closing.
// It reads the clock, and asks no member.
func (g *Guard) Check() error {
	if g.renewal.check() == nil && g.client.working.Err() != nil {
		g.cancel(g.renewal.endedError("ends, because the client is closing"))
	}
	return context.Cause(g.ctx)
}

// checkFence is Check for a write. A closing client still holds the lock, so a work can save its progress.
func (g *Guard) checkFence() error {
	if g.renewal.check() == nil && !g.left.Load() {
		return nil
	}
	return g.Check()
}

// Context ends when the lock is lost or released. [context.Cause] then returns the error of [Guard.Check], which after a
// release also matches [ErrClosed].
func (g *Guard) Context() context.Context { return g.ctx }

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
func (g *Guard) Close() error { return g.leave() }

func (g *Guard) wire() *pb.Fence {
	if g == nil {
		return nil
	}
	return &pb.Fence{Key: []byte(g.key), Token: g.token}
}

// watchKey reports the deletion of the guard's key as a loss.
func (h *hold) watchKey(granted *pb.Header) {
	c := h.client
	c.spawn(func() {
		ended := make(chan *Error, 1)
		sub := &subscription{
			key: h.key, snapshot: true, cluster: granted.GetClusterId(),
			next: max(granted.GetRevision(), h.token) + 1, seen: granted.GetRevision(),
			deliver: h.keyChanged, end: func(failure *Error) { offer(ended, failure) },
		}
		defer c.watches.remove(sub)
		// If the right to read the key is missing, the lease and the fence still protect the holder.
		for pause := unwatchedTime; c.sleep(h.renewal.ctx, pause); pause = refusalPause {
			c.watches.add(sub)
			select {
			case failure := <-ended:
				c.logger.Debug("quorate: cannot watch the key of a lock", "key", h.key, "error", failure)
			case <-h.renewal.ctx.Done():
			}
		}
	})
}

func (h *hold) keyChanged(u update) (more bool) {
	deleted := u.snapshot && len(u.events) == 0
	for _, event := range u.events {
		deleted = deleted || event.Kind == pb.Event_DELETE || event.Kv.GetCreateRevision() != h.token
	}
	if deleted {
		h.renewal.lose(keyDeleted)
	}
	return true
}
