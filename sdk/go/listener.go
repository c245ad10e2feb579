// The loops and callbacks that follow a Config. They run without its lock, and the verdict on a candidate waits for them.

package quorate

import (
	"context"
	"fmt"
	"iter"
	"runtime"
	"slices"
	"strings"
)

// The report of a panic has at most this many frames, as Go's own has.
const framesMax = 100

// Updates yields the present value, and then each change. An invalid change comes with an error, and the loop goes on.
// A candidate and the return from it are changes too. A slow loop skips to the newest value. It ends with ctx, or at Close.
//
// A candidate is accepted when the body of the loop has finished with it. A panic in the body refuses the candidate, and goes on.
func (c *Config[T]) Updates(ctx context.Context) iter.Seq2[ConfigUpdate[T], error] {
	return func(yield func(ConfigUpdate[T], error) bool) {
		l := &listener[T]{config: c, yield: yield}
		l.follow(ctx, l.join())
	}
}

// OnChange calls apply with the present value, and then with each valid change, in a goroutine that ends at Close.
// A slow apply skips to the newest value.
//
// A candidate is accepted when apply has returned. If apply panics, the candidate is refused, and apply gets the last valid
// value again. Without a candidate, a panic ends the program. If the client has opened a sealed value, the crash
// shows only the type and the frames of the panic, whose text may quote that value.
func (c *Config[T]) OnChange(apply func(ConfigUpdate[T])) {
	l := &listener[T]{config: c, recovers: true, yield: func(update ConfigUpdate[T], err error) bool {
		if err == nil {
			apply(update)
		}
		return true
	}}
	go l.run(l.join())
}

type listener[T any] struct {
	config   *Config[T]
	yield    func(ConfigUpdate[T], error) bool
	recovers bool // Go does not let an iterator stop the panic of a loop's body.
	applied  int  // The last change from which yield has returned. Only follow changes it, with the lock.

	seen         *Tree // The source of the last value that yield has got.
	sawCandidate bool
}

// join returns the first state that the listener gets.
func (l *listener[T]) join() *moment[configState[T]] {
	c := l.config
	c.mu.Lock()
	defer c.mu.Unlock()
	l.applied, c.listeners = -1, append(c.listeners, l)
	return c.states.latest()
}

// run is the goroutine of OnChange.
func (l *listener[T]) run(first *moment[configState[T]]) {
	var hidden string
	func() {
		defer func() {
			if !l.config.cache.client.hasOpened.Load() {
				return
			}
			if cause := recover(); cause != nil {
				hidden = fmt.Sprintf("quorate: a callback of %s has panicked with %T, %s\n%s", l.config.path, cause, hiddenText, frames())
			}
		}()
		l.follow(context.Background(), first)
	}()
	if hidden != "" {
		panic(hidden) // After a panic in the deferred call, Go would print the first panic too.
	}
}

// frames returns the stack of a deferred call. Unlike Go's own form it has no arguments, which may be opened numbers.
func frames() string {
	var text strings.Builder
	callers := make([]uintptr, framesMax)
	stack := runtime.CallersFrames(callers[:runtime.Callers(3, callers)]) // Leaves out Callers, frames and the deferred call.
	for more := true; more; {
		var frame runtime.Frame
		frame, more = stack.Next()
		fmt.Fprintf(&text, "%s\n\t%s:%d\n", frame.Function, frame.File, frame.Line)
	}
	return text.String()
}

func (l *listener[T]) follow(ctx context.Context, first *moment[configState[T]]) {
	c, lastFailure := l.config, (*Error)(nil)
	defer l.record(func() {
		c.listeners = slices.DeleteFunc(c.listeners, func(other *listener[T]) bool { return other == l })
	})
	c.states.follow(ctx, c.running, first, func(state configState[T]) bool {
		if state.changes != l.applied {
			if !l.apply(state) {
				return false
			}
			l.record(func() { l.applied = state.changes })
		}
		isNewFailure := state.failure != nil && state.failure != lastFailure
		lastFailure = state.failure
		return !isNewFailure || l.yield(state.refused, state.failure)
	})
}

func (l *listener[T]) apply(state configState[T]) (goesOn bool) {
	if l.seen != nil {
		// The listener may have failed with a candidate, so it also gets an equal value after one.
		if state.valid.Keys = differingKeys(l.seen, state.shown); len(state.valid.Keys) == 0 && !l.sawCandidate {
			return true
		}
	}
	l.seen, l.sawCandidate = state.shown, state.isCandidate
	if c := l.config; state.isCandidate {
		defer func() {
			cause := recover()
			if cause == nil {
				return
			}
			// The value of the panic may quote a secret.
			c.refuse(state, fmt.Sprintf("a callback has panicked with %T", cause))
			if !l.recovers {
				panic(cause)
			}
			c.cache.client.logger.Error("quorate: a callback has panicked", "path", c.path, "stack", frames())
			goesOn = true
		}()
	}
	return l.yield(state.valid, nil)
}

// record runs progress with the lock, and reports an acceptance that has waited for it.
func (l *listener[T]) record(progress func()) {
	c := l.config
	c.mu.Lock()
	defer c.mu.Unlock()
	if progress(); c.IsCandidate() && !c.candidate.isAccepted {
		c.report()
	}
}
