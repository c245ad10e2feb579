// A value whose readers miss no change, and never block its writer.

package quorate

import (
	"context"
	"sync/atomic"
)

// history is the end of a list. Each reader holds its own link, so the links that all have passed are garbage.
type history[T any] struct{ last atomic.Pointer[link[T]] }

type link[T any] struct {
	value   T
	next    *link[T]
	hasNext chan struct{}
}

func (h *history[T]) latest() *link[T] { return h.last.Load() }

func (h *history[T]) add(value T) {
	added := &link[T]{value: value, hasNext: make(chan struct{})}
	if before := h.last.Swap(added); before != nil {
		before.next = added
		close(before.hasNext)
	}
}

// follow yields the value of l and all later ones, until one of the contexts ends.
func (l *link[T]) follow(ctx, owner context.Context, yield func(T) bool) {
	for ; yield(l.value); l = l.next {
		select {
		case <-l.hasNext:
		case <-ctx.Done():
			return
		case <-owner.Done():
			return
		}
	}
}
