// Watches: every change of some keys, in order.

package quorate

import (
	"context"
	"iter"

	pb "quorate.invalid/quorate/internal/quoratev1"
)

const (
	// A watch with more unread bytes leaves its stream. It resumes from the history once the caller has read them.
	unreadBytesMax = 4 << 20
	// An event needs about this much memory beside its key and value.
	eventOverheadBytes = 128
)

// Event is the change of one key.
type Event struct {
	KeyValue        // Of a deleted key, only Key and ModRevision are set.
	Deleted    bool // The key was deleted, and not written.
	LeaseEnded bool // The key was deleted because its lease ended.
}

// Change holds all watched events of one transaction.
type Change struct {
	Revision int64
	Events   []Event
}

func (c Change) bytes() (n int) {
	for _, event := range c.Events {
		n += eventOverheadBytes + len(event.Key) + len(event.Value)
	}
	return n
}

// Watch delivers each change once and in order, also when it moves to another member. An unread watch delays nothing else.
type Watch struct {
	hub *watchHub // Its lock guards the other fields.
	sub subscription

	unread      []Change
	unreadBytes int
	failure     *Error // Comes after the unread changes.
	wake        signal
}

// Watch starts to watch a key, or more keys with [Children] or [Subtree]. It sees every write that begins after it has
// returned. Close it when it is no longer needed.
func (c *Client) Watch(ctx context.Context, key string, opts ...WatchOption) (*Watch, error) {
	o, w, started := collect(opts), &Watch{hub: &c.watches}, make(chan *Error, 1)
	w.sub = subscription{
		key: key, scope: o.scope, next: o.revision, progressMs: progressIntervalMs,
		start:   func() { offer(started, nil) },
		deliver: w.queue,
		end: func(failure *Error) {
			offer(started, failure)
			w.failure = failure
			w.wake.fire()
		},
	}
	if err := c.watches.start(ctx, &w.sub, started, func(*Error) bool { return false }); err != nil {
		return nil, err
	}
	return w, nil
}

func (w *Watch) queue(u update) (more bool) {
	if len(u.events) == 0 {
		return true
	}
	change := Change{Revision: u.revision, Events: make([]Event, len(u.events))}
	for i, event := range u.events {
		change.Events[i] = Event{keyValue(event.Kv), event.Kind == pb.Event_DELETE, event.LeaseEnded}
	}
	w.unread, w.unreadBytes = append(w.unread, change), w.unreadBytes+change.bytes()
	w.wake.fire()
	return w.unreadBytes < unreadBytesMax
}

// Next waits for the next change. If ctx ends first, the watch goes on and loses nothing. Every other error is final.
// After [ErrCompacted], read the keys again and start a new watch, or use a [Cache], which does so by itself.
func (w *Watch) Next(ctx context.Context) (Change, error) {
	for ctx.Err() == nil {
		change, wake, failure := w.poll()
		if wake == nil {
			return change, failure.orNil()
		}
		select {
		case <-wake:
		case <-ctx.Done():
		}
	}
	return Change{}, stopped(ctx, nil)
}

func (w *Watch) poll() (change Change, wake <-chan struct{}, failure *Error) {
	w.hub.mu.Lock()
	defer w.hub.mu.Unlock()
	switch {
	case w.hub.client.closing.Err() != nil:
		return change, nil, closedError("client")
	case len(w.unread) > 0:
		change, w.unread[0] = w.unread[0], Change{}
		w.unread, w.unreadBytes = w.unread[1:], w.unreadBytes-change.bytes()
		if len(w.unread) == 0 && w.sub.group == nil && w.failure == nil {
			w.hub.attach(&w.sub)
		}
		return change, nil, nil
	case w.failure != nil:
		return change, nil, w.failure
	}
	return change, w.wake.wait(), nil
}

// Changes yields the results of [Watch.Next]. An error is the last item. Leaving the loop does not close the watch.
func (w *Watch) Changes(ctx context.Context) iter.Seq2[Change, error] {
	return func(yield func(Change, error) bool) {
		for {
			if change, err := w.Next(ctx); !yield(change, err) || err != nil {
				return
			}
		}
	}
}

// Close ends the watch. Its readers get [ErrClosed]. The result is always nil.
func (w *Watch) Close() error {
	w.hub.mu.Lock()
	defer w.hub.mu.Unlock()
	w.hub.detach(&w.sub)
	w.unread, w.failure = nil, closedError("watch")
	w.wake.fire()
	return nil
}

// signal is a condition variable for select. The lock of its owner guards it.
type signal struct{ fired chan struct{} }

// wait returns a channel that the next fire closes.
func (s *signal) wait() <-chan struct{} {
	if s.fired == nil {
		s.fired = make(chan struct{})
	}
	return s.fired
}

func (s *signal) fire() {
	if s.fired != nil {
		close(s.fired)
		s.fired = nil
	}
}
