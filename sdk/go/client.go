// The client, and the life of its goroutines.

package quorate

import (
	"cmp"
	"context"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"quorate.invalid/quorate/internal/recent"
)

// Client is the connection to a cluster. A program needs only one.
type Client struct {
	timeout time.Duration
	logger  *slog.Logger
	tracer  Tracer
	tls     *tlsFiles
	login   *login
	pool    pool
	ids     *writeIDs
	keeper  keeper
	watches watchHub
	monitor monitor
	owned   sync.Map // The *ownedHold of each ownerKey.
	drains  sync.Map // The drain of each *Registration that a member has confirmed, until that drain is over.

	refusedLastRuns *recent.Map[struct{}] // The names of the jobs for which a refusal of the key NAME.last-run was logged.

	shutdownWait time.Duration
	cacheDir     string
	identityFile string
	openedPaths  []string // Without an identity: the directories whose sealed values quorate exec has opened.
	readerName   string
	program      string
	hasOpened    atomic.Bool // The program has got the plain text of a sealed value, so any of its errors may quote one.
	copyFailed   atomic.Bool
	progressed   atomic.Pointer[time.Time] // When a part of a large answer last arrived.

	// Close ends these in order: schedules and registrations; waits for locks; guards; holdings and streams; connections.
	stopping, admitting, working, closing, alive    context.Context
	stop, refuse, signalHolders, beginClose, finish context.CancelFunc
	patient                                         context.Context // Ends if Close meets an outage.
	hurry                                           context.CancelFunc
	closeOnce                                       sync.Once

	mu                   sync.Mutex     // Guards the counters, and orders additions to the wait groups before the waits of Close.
	holdings             sync.WaitGroup // The locks, leases, registrations and readers that exist in the cluster, or may.
	goroutines           sync.WaitGroup
	registrations, works int
	counted              signal
}

// Connect returns a client that has reached a member, and has logged in if it has a user.
// With [WithCacheDir], an outage is no error: the client then begins as [ClientInterrupted].
func Connect(ctx context.Context, opts ...ClientOption) (*Client, error) {
	c, err := New(opts...)
	if err != nil {
		return nil, err
	}
	if failure := c.call(ctx, reads, func(context.Context, *conn) error { return nil }); failure != nil {
		if c.cacheDir == "" || !isOutage(failure) {
			c.Close()
			return nil, failure
		}
		c.monitor.failed(failure, true)
	}
	return c, nil
}

// New is like [Connect], but the client connects at its first call. So a program can start while the cluster is down.
func New(opts ...ClientOption) (*Client, error) {
	s := &settings{given: map[string]string{}, shutdownWait: defaultShutdownWait}
	for _, opt := range opts {
		opt(s)
	}
	addresses, secure, err := s.endpoints()
	if err != nil {
		return nil, err
	}
	c := &Client{logger: cmp.Or(s.logger, slog.Default()), ids: newWriteIDs(), shutdownWait: s.shutdownWait, cacheDir: s.path("CACHE_DIR")}
	if c.timeout, err = s.timeout(); err != nil {
		return nil, err
	}
	if c.tls, err = newTLSFiles(s, secure); err != nil {
		return nil, err
	}
	if c.login, err = newLogin(s); err != nil {
		return nil, err
	}
	c.readerName, c.program, c.identityFile = s.get("READER"), s.get("PROGRAM"), s.path("IDENTITY_FILE")
	if c.identityFile == "" {
		c.openedPaths = strings.FieldsFunc(s.get("OPENED_PATHS"), func(r rune) bool { return r == '\n' })
	}
	if c.tracer = s.tracer; c.tracer == nil {
		c.tracer = noTrace{}
	}
	c.refusedLastRuns = recent.NewMap[struct{}](refusedJobsMax)
	c.pool.init(c, addresses)
	c.keeper.client, c.keeper.leases, c.keeper.delays = c, map[int64]*renewal{}, map[int64]*renewal{}
	c.watches.client, c.monitor.client = c, c
	c.monitor.states.kept = statesKept
	c.monitor.states.add(ClientConnected)
	c.alive, c.finish = context.WithCancel(context.Background())
	c.closing, c.beginClose = context.WithCancel(c.alive)
	c.patient, c.hurry = context.WithCancel(c.alive)
	c.working, c.signalHolders = context.WithCancel(c.closing)
	c.admitting, c.refuse = context.WithCancel(c.working)
	c.stopping, c.stop = context.WithCancel(c.admitting)
	return c, nil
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
	if c.admitting.Err() != nil {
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

// awaitStart waits for the first answer to a stream, until over is closed. last returns the latest failure, or nil.
func (c *Client) awaitStart(ctx context.Context, over <-chan struct{}, started <-chan *Error, last func() *Error) error {
	select {
	case failure := <-started:
		return failure.orNil()
	case <-c.closing.Done():
		return closedError("client")
	case <-over:
	}
	return c.monitor.gaveUp(stopped(ctx, last()))
}

func (c *Client) noteProgress() {
	now := time.Now()
	c.progressed.Store(&now)
}

// untilStalled returns a context that ends with errLate after limit without progress. On a thin link, all answers queue
// behind a large one, so the progress of any large answer counts.
func (c *Client) untilStalled(ctx context.Context, limit time.Duration) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	timer := time.AfterFunc(limit, func() {
		defer cancel(errLate)
		for at := c.progressed.Load(); at != nil && time.Since(*at) < limit; at = c.progressed.Load() {
			if !c.sleep(ctx, limit-time.Since(*at)) {
				return
			}
		}
	})
	return ctx, func() {
		timer.Stop()
		cancel(nil)
	}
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
