// The client, and the life of its goroutines.

package quorate

import (
	"cmp"
	"context"
	"log/slog"
	"sync"
	"time"
)

// Client is the connection to a cluster. A program needs only one.
type Client struct {
	timeout time.Duration
	logger  *slog.Logger
	tls     *tlsFiles
	login   *login
	pool    pool
	ids     *writeIDs
	keeper  keeper
	watches watchHub

	// Close has two phases. First closing ends, and holdings are given back. Then alive ends, and the connections too.
	closing, alive     context.Context
	beginClose, finish context.CancelFunc
	closeOnce          sync.Once
	mu                 sync.Mutex     // Orders additions to the wait groups before the waits of Close.
	holdings           sync.WaitGroup // The locks, leases and registrations that exist in the cluster, or may.
	goroutines         sync.WaitGroup
}

// Connect returns a client that has reached a member, and has logged in if it has a user.
func Connect(ctx context.Context, opts ...ClientOption) (*Client, error) {
	c, err := New(opts...)
	if err != nil {
		return nil, err
	}
	if failure := c.call(ctx, reads, func(context.Context, *conn) error { return nil }); failure != nil {
		c.Close()
		return nil, failure
	}
	return c, nil
}

// New is like [Connect], but the client connects at its first call. So a program can start while the cluster is down.
func New(opts ...ClientOption) (*Client, error) {
	s := &settings{given: map[string]string{}}
	for _, opt := range opts {
		opt(s)
	}
	addresses, secure, err := s.endpoints()
	if err != nil {
		return nil, err
	}
	c := &Client{logger: cmp.Or(s.logger, slog.Default()), ids: newWriteIDs()}
	if c.timeout, err = s.timeout(); err != nil {
		return nil, err
	}
	if c.tls, err = newTLSFiles(s, secure); err != nil {
		return nil, err
	}
	if c.login, err = newLogin(s); err != nil {
		return nil, err
	}
	c.pool.init(c, addresses)
	c.keeper.client, c.keeper.leases = c, map[int64]*renewal{}
	c.watches.client = c
	c.alive, c.finish = context.WithCancel(context.Background())
	c.closing, c.beginClose = context.WithCancel(c.alive)
	return c, nil
}

// Close releases the client's locks, revokes its leases and removes its instances. It waits for the cluster at most for
// the timeout of a call; the rest then expires. Running calls fail with [ErrClosed], and all goroutines of the client
// end. The result is always nil.
func (c *Client) Close() error {
	c.closeOnce.Do(func() {
		c.locked(c.beginClose)
		limit := time.AfterFunc(c.timeout, func() { c.locked(c.finish) })
		c.holdings.Wait()
		limit.Stop()
		c.locked(c.finish)
		c.goroutines.Wait()
	})
	return nil
}

func (c *Client) locked(f func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	f()
}

// spawn runs f in a goroutine for which Close waits. f must return soon after c.alive has ended.
func (c *Client) spawn(f func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.alive.Err() != nil {
		go f() // Others may wait for its result.
		return
	}
	c.goroutines.Go(f)
}

// addHolding makes Close wait for c.holdings.Done.
func (c *Client) addHolding() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closing.Err() != nil {
		return closedError("client")
	}
	c.holdings.Add(1)
	return nil
}

// dropHolding calls remove in the background until the cluster answers. After ttl, the holding has expired anyway.
func (c *Client) dropHolding(ttl time.Duration, remove func(context.Context) *Error) {
	c.spawn(func() {
		defer c.holdings.Done()
		ctx, cancel := context.WithTimeout(c.alive, ttl)
		defer cancel()
		for {
			failure := remove(ctx)
			if failure == nil || failure.Kind != Retry && failure.Kind != RetrySameID || !c.sleep(ctx, callPauseMax) {
				return
			}
		}
	})
}

// sleep returns false if ctx or the client ends first.
func (c *Client) sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	case <-c.alive.Done():
	}
	return ctx.Err() == nil && c.alive.Err() == nil
}

// awaitStart waits for the first answer to a stream. last returns the latest failure, or nil.
func (c *Client) awaitStart(ctx context.Context, limit time.Duration, started <-chan *Error, last func() *Error) error {
	select {
	case failure := <-started:
		return failure.orNil()
	case <-c.closing.Done():
		return closedError("client")
	case <-ctx.Done():
	case <-time.After(limit):
	}
	return stopped(ctx, last())
}

// offer sends value unless the buffer of ch is full.
func offer[T any](ch chan<- T, value T) {
	select {
	case ch <- value:
	default:
	}
}

// elapsed also counts the time in which the machine was suspended, which the monotonic clock may leave out.
func elapsed(since time.Time) time.Duration {
	now := time.Now()
	return max(now.Sub(since), now.Round(0).Sub(since.Round(0)))
}

// milliseconds never returns 0, which a member takes as its default.
func milliseconds(d time.Duration) uint64 { return uint64(max(d.Milliseconds(), 1)) }
