// The cache: a subtree in memory, kept up to date by a watch.

package quorate

import (
	"context"
	"iter"
	"maps"
	"slices"
	"sync"

	pb "quorate.invalid/quorate/internal/quoratev1"
)

// Tree is the state of a subtree at one revision. It never changes.
type Tree struct {
	keys     map[string]*KeyValue
	revision int64
	reloads  int
}

// Revision returns the revision of the store that the tree shows.
func (t *Tree) Revision() int64 { return t.revision }

// Reloads counts how often the cache has read the whole state again, after a compaction or a restore.
// When the count rises, the revision may fall.
func (t *Tree) Reloads() int { return t.reloads }

// Len returns the number of keys.
func (t *Tree) Len() int { return len(t.keys) }

// Get returns a key by its whole path, and whether it exists.
func (t *Tree) Get(key string) (KeyValue, bool) {
	if kv := t.keys[key]; kv != nil {
		return *kv, true
	}
	return KeyValue{}, false
}

// Text returns the value of a key, or "" if it does not exist.
func (t *Tree) Text(key string) string {
	kv, _ := t.Get(key)
	return kv.Value
}

// All yields the keys in byte order.
func (t *Tree) All() iter.Seq[KeyValue] {
	return func(yield func(KeyValue) bool) {
		for _, key := range slices.Sorted(maps.Keys(t.keys)) {
			if !yield(*t.keys[key]) {
				return
			}
		}
	}
}

// Cache holds a path and all paths below it. While the cluster is unreachable, it keeps the last state.
type Cache struct {
	client *Client
	sub    subscription

	mu       sync.Mutex
	live     Tree                 // Its map changes in place.
	frozen   map[string]*KeyValue // A copy of that map for snapshots, made on demand. Nil after a change.
	changes  uint64
	failure  *Error
	advanced signal
}

// Cache returns a cache of the subtree at path, once it is loaded. Close it when it is no longer needed.
func (c *Client) Cache(ctx context.Context, path string) (*Cache, error) {
	cache, loaded := &Cache{client: c, live: Tree{reloads: -1}}, make(chan *Error, 1)
	cache.sub = subscription{
		key: path, scope: pb.WatchCreate_SUBTREE, snapshot: true, progressMs: progressIntervalMs,
		deliver: func(u update) bool {
			cache.apply(u)
			offer(loaded, nil)
			return true
		},
		end: func(failure *Error) {
			offer(loaded, failure)
			cache.end(failure)
		},
	}
	if err := c.watches.start(ctx, &cache.sub, loaded); err != nil {
		return nil, err
	}
	return cache, nil
}

func (c *Cache) apply(u update) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if u.snapshot {
		c.live.keys = make(map[string]*KeyValue, len(u.events))
		c.live.reloads++
	}
	for _, event := range u.events {
		if kv := keyValue(event.Kv); event.Kind == pb.Event_DELETE {
			delete(c.live.keys, kv.Key)
		} else {
			c.live.keys[kv.Key] = &kv
		}
	}
	if u.snapshot || len(u.events) > 0 {
		c.frozen = nil
		c.changes++
	}
	c.live.revision = u.revision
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

func (c *Cache) freeze() *Tree {
	if c.frozen == nil {
		c.frozen = maps.Clone(c.live.keys)
	}
	return &Tree{c.frozen, c.live.revision, c.live.reloads}
}

// Snapshot returns the present state. The first snapshot after a change copies the index of the keys.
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
// The loop ends with ctx, or when the cache stops: see [Cache.Err].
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
		if err == nil || ctx.Err() != nil || c.Err() != nil {
			return tree, err
		}
		// The revision may have changed no key of the subtree.
		c.client.watches.requestProgress(&c.sub)
	}
}

// Err returns nil while the cache follows the cluster, or tries to. Otherwise it returns the cause, such as [ErrClosed]
// or [ErrPermissionDenied].
func (c *Cache) Err() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.failure.orNil()
}

// Close stops the updates. The last state stays readable. The result is always nil.
func (c *Cache) Close() error {
	c.client.watches.remove(&c.sub)
	c.end(closedError("cache"))
	return nil
}
