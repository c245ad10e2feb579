// The cache: a subtree in memory, kept up to date by a watch.

package quorate

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"sync"

	"google.golang.org/protobuf/proto"

	pb "quorate.invalid/quorate/internal/quoratev1"
)

// Tree is the state of a subtree at one revision. It never changes.
type Tree struct {
	keys     *index
	revision int64
	reloads  int
	cluster  uint64
	copied   *Error // Why the tree comes from a copy on disk. Nil for a tree from the cluster.

	unsealer *unsealer // Nil unless a parser gets the tree.
}

// Revision returns the revision of the store that the tree shows.
func (t *Tree) Revision() int64 { return t.revision }

// Reloads counts how often the cache has read the whole state again, after a compaction, a restore, or a start from a copy.
// When the count rises, the revision may fall.
func (t *Tree) Reloads() int { return t.reloads }

// Len returns the number of keys.
func (t *Tree) Len() int { return t.keys.len() }

// Get returns a key by its whole path, and whether it exists.
func (t *Tree) Get(key string) (KeyValue, bool) {
	stored := t.keys.get(key)
	if stored == nil {
		return KeyValue{}, false
	}
	return t.opened(*stored), true
}

func (t *Tree) opened(kv KeyValue) KeyValue {
	if t.unsealer != nil {
		kv.Value = t.unsealer.open(kv)
	}
	return kv
}

// Text returns the value of a key, or "" if it does not exist.
func (t *Tree) Text(key string) string {
	kv, _ := t.Get(key)
	return kv.Value
}

// All yields the keys in byte order.
func (t *Tree) All() iter.Seq[KeyValue] {
	return func(yield func(KeyValue) bool) {
		for kv := range t.keys.all {
			if !yield(t.opened(*kv)) {
				return
			}
		}
	}
}

// applyEvents is only for a tree that the program has not got.
func (t *Tree) applyEvents(events []*pb.Event) {
	for _, event := range events {
		if kv := keyValue(event.Kv); event.Kind == pb.Event_DELETE {
			t.keys = t.keys.without(kv.Key)
		} else {
			t.keys = t.keys.with(&kv)
		}
	}
}

// wire returns the form of the tree in a copy.
func (t *Tree) wire() proto.Message {
	state := &pb.RangeResponse{Header: &pb.Header{ClusterId: t.cluster, Revision: t.revision}}
	for kv := range t.keys.all {
		stored := &pb.KeyValue{
			Key: []byte(kv.Key), Value: []byte(kv.Value), Version: kv.Version, LeaseId: kv.LeaseID,
			CreateRevision: kv.CreateRevision, ModRevision: kv.ModRevision,
		}
		if !kv.Modified.IsZero() {
			stored.ModifiedUnixMs = kv.Modified.UnixMilli()
		}
		state.Kvs = append(state.Kvs, stored)
	}
	return state
}

// readTree returns nil without a sound copy.
func readTree(file *copyFile) *Tree {
	var state pb.RangeResponse
	if !file.read(&state) {
		return nil
	}
	kvs := make([]*KeyValue, len(state.Kvs))
	for i, kv := range state.Kvs {
		kvs[i] = optionalKeyValue(kv)
	}
	return &Tree{keys: newIndex(kvs), revision: state.Header.GetRevision(), cluster: state.Header.GetClusterId()}
}

// Cache holds a path and all paths below it. During an outage or after a refusal, it keeps the last state and tries again.
// See [Cache.Stale].
type Cache struct {
	client *Client
	sub    subscription
	file   *copyFile

	configOnly bool // The member leaves out the keys of locks, elections and jobs.

	mu       sync.Mutex
	live     Tree
	changes  uint64
	failure  *Error // Why the cache has ended.
	stale    *Error
	refusal  *Error // The first one since the cache was up to date.
	advanced signal
}

// Cache returns a cache of the subtree at path, once it is loaded. Close it when it is no longer needed.
// With [WithCacheDir], it opens from its copy during an outage.
func (c *Client) Cache(ctx context.Context, path string) (*Cache, error) {
	cache := &Cache{client: c}
	cache.file = c.copyFile(func() proto.Message { return cache.Snapshot().wire() }, "cache", path)
	if err := cache.open(ctx, path, cache.file); err != nil {
		return nil, err
	}
	cache.file.flush()
	return cache, nil
}

func (c *Cache) open(ctx context.Context, path string, fallback *copyFile) error {
	loaded := make(chan *Error, 1)
	c.live.reloads = -1
	c.sub = subscription{
		key: path, scope: pb.WatchCreate_SUBTREE, snapshot: true, configOnly: c.configOnly, progressMs: progressIntervalMs,
		survives: c.survives, caughtUp: c.caughtUp,
		deliver: func(u update) bool {
			c.apply(u)
			offer(loaded, nil)
			return true
		},
		end: func(failure *Error) {
			if c.survives(failure) {
				c.client.spawn(c.watchAgain)
				return
			}
			c.end(failure)
			offer(loaded, failure)
		},
	}
	err := c.client.watches.start(ctx, &c.sub, loaded, func(cause *Error) bool { return c.restore(readTree(fallback), cause) })
	if err != nil {
		c.Close()
	}
	return err
}

// restore uses a copy, unless the cluster has answered meanwhile.
func (c *Cache) restore(copied *Tree, cause *Error) bool {
	// The hub ends a subscription under its lock, after it has asked whether the cache has a state.
	c.client.watches.mu.Lock()
	defer c.client.watches.mu.Unlock()
	c.mu.Lock()
	defer c.mu.Unlock()
	if copied != nil && c.changes == 0 && c.failure == nil {
		copied.copied = cause
		c.live, c.stale, c.changes = *copied, cause, 1
	}
	return c.changes > 0
}

// survives makes a cache that has a state stale.
func (c *Cache) survives(failure *Error) bool {
	c.mu.Lock()
	survives := c.changes > 0 && !errors.Is(failure, ErrClosed)
	isNews := survives && !failure.temporary && c.refusal == nil
	if c.stale = failure; isNews {
		c.refusal = failure
	}
	c.mu.Unlock()
	if isNews {
		c.client.logger.Warn("quorate: the cache is stale; trying again", "path", c.sub.key, "error", failure)
	}
	return survives
}

func (c *Cache) watchAgain() {
	hub := &c.client.watches
	if !c.client.sleep(c.client.closing, refusalPause) {
		c.end(closedError("client"))
	}
	hub.mu.Lock()
	defer hub.mu.Unlock()
	if !errors.Is(c.Err(), ErrClosed) {
		c.sub.wasRefused = true
		hub.attach(&c.sub)
	}
}

func (c *Cache) caughtUp() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.stale, c.refusal = nil, nil
}

func (c *Cache) apply(u update) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if u.snapshot {
		kvs := make([]*KeyValue, len(u.events))
		for i, event := range u.events {
			kvs[i] = optionalKeyValue(event.Kv)
		}
		c.live.keys = newIndex(kvs)
		c.live.reloads++
		c.live.cluster, c.live.copied = c.sub.cluster, nil
	} else {
		c.live.applyEvents(u.events)
	}
	if u.snapshot || len(u.events) > 0 {
		c.changes++
		c.file.touch()
	}
	c.live.revision, c.stale, c.refusal = u.revision, nil, nil
	c.advanced.fire()
}

func (c *Cache) end(failure *Error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.failure == nil {
		c.failure = failure
	}
	c.advanced.fire()
}

func (c *Cache) cluster() uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.live.cluster
}

func (c *Cache) freeze() *Tree {
	tree := c.live
	return &tree
}

// Snapshot returns the present state. It copies no keys.
func (c *Cache) Snapshot() *Tree {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.freeze()
}

// await returns the state once isReady, which runs under the lock. Without a tree, it returns why it gave up.
func (c *Cache) await(ctx context.Context, isReady func() bool) (*Tree, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for !isReady() {
		if c.failure != nil {
			return nil, c.failure
		}
		if ctx.Err() != nil {
			return nil, stopped(ctx, nil)
		}
		advanced := c.advanced.wait()
		c.mu.Unlock()
		select {
		case <-advanced:
		case <-ctx.Done():
		}
		c.mu.Lock()
	}
	return c.freeze(), nil
}

// Snapshots yields the present state, and then the state after each change. A slow reader skips to the newest state.
// The loop ends with ctx, or when the cache is closed.
func (c *Cache) Snapshots(ctx context.Context) iter.Seq[*Tree] {
	return func(yield func(*Tree) bool) {
		var seen uint64
		hasChanged := func() bool {
			before := seen
			seen = c.changes
			return seen != before
		}
		for ctx.Err() == nil {
			if tree, err := c.await(ctx, hasChanged); err != nil || !yield(tree) {
				return
			}
		}
	}
}

// WaitUntil returns a state that includes revision. With the revision of its own write, the caller sees that write.
// The wait is limited like a call.
func (c *Cache) WaitUntil(ctx context.Context, revision int64) (*Tree, error) {
	ctx, cancel := context.WithTimeout(ctx, c.client.timeout)
	defer cancel()
	for pause := pauseMin; ; pause = min(2*pause, streamPauseMax) {
		round, endRound := context.WithTimeout(ctx, pause)
		tree, err := c.await(round, func() bool { return c.live.revision >= revision })
		endRound()
		if err == nil || errors.Is(c.Err(), ErrClosed) {
			return tree, err
		}
		if ctx.Err() != nil {
			cause, _ := c.Stale().(*Error)
			return nil, stopped(ctx, cause)
		}
		// The revision may have changed no key of the subtree.
		c.client.watches.requestProgress(&c.sub)
	}
}

// Err returns [ErrClosed] for a closed cache, and a refusal such as [ErrPermissionDenied] while it lasts. Otherwise it
// returns nil, also during an outage.
func (c *Cache) Err() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return cmp.Or(c.failure, c.refusal).orNil()
}

// Stale returns nil while the cache follows the cluster. Otherwise it returns why the state may be old.
func (c *Cache) Stale() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return cmp.Or(c.failure, c.stale, c.client.monitor.outage.Load()).orNil()
}

// Close stops the updates. The last state stays readable. The result is always nil.
func (c *Cache) Close() error {
	c.end(closedError("cache"))
	c.client.watches.remove(&c.sub)
	c.file.flush()
	return nil
}
