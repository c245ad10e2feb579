// A value whose readers never block its writer. A slow reader misses the oldest changes, so memory stays bounded.

package quorate

import (
	"context"
	"slices"
	"sync/atomic"
)

// A slow reader of states still gets this many, so it can see several short outages.
const statesKept = 16

// history has one writer at a time.
type history[T any] struct {
	kept int // The number of values that a slow reader gets. 0 means only the newest.
	last atomic.Pointer[moment[T]]
}

// moment never changes, and refers to no later one. So a reader that hangs keeps only its own.
type moment[T any] struct {
	value    T
	recent   []T // Ends with value.
	number   int
	replaced chan struct{}
}

func (h *history[T]) latest() *moment[T] { return h.last.Load() }

func (h *history[T]) add(value T) {
	added := &moment[T]{value: value, recent: []T{value}, replaced: make(chan struct{})}
	if before := h.latest(); before != nil {
		added.number, added.recent = before.number+1, slices.Concat(before.newest(h.kept-1), added.recent)
		defer close(before.replaced)
	}
	h.last.Store(added)
}

func (m *moment[T]) newest(n int) []T { return m.recent[len(m.recent)-min(max(n, 0), len(m.recent)):] }

// follow yields the value of at and later ones, until one of the contexts ends.
func (h *history[T]) follow(ctx, owner context.Context, at *moment[T], yield func(T) bool) {
	for seen := at.number - 1; ; seen, at = at.number, h.latest() {
		for _, value := range at.newest(at.number - seen) {
			if !yield(value) {
				return
			}
		}
		select {
		case <-at.replaced:
		case <-ctx.Done():
			return
		case <-owner.Done():
			return
		}
	}
}
