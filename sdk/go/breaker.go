// The circuit breaker of an instance, and the retry budget of a service. The caller passes the time, and holds a lock.

package quorate

import (
	"math/rand/v2"
	"time"
)

// The numbers are the same in the libraries of all languages.
const (
	failuresInARowMax = 5
	// An instance also rests if half of at least windowCallsMin calls fail within breakerWindow.
	breakerWindow   = 10 * time.Second
	windowCallsMin  = 20
	instanceRestMin = 500 * time.Millisecond
	instanceRestMax = 30 * time.Second

	retriesPerSuccess = 0.2
	retriesPerSecond  = 10
	// A long time of success must not pay for a storm of retries.
	savedRetriesMax = 100
)

// verdict is what a call has shown about its instance.
type verdict int

const (
	abandoned verdict = iota
	succeeded
	failed
	unreachable
)

// role is what a call means for the breaker.
type role int

const (
	ordinary role = iota
	trial         // The one call after a rest.
	anyway        // A call during a rest, because all instances rest.
)

type breaker struct {
	rests   int       // Since the last recovery. 0 while the instance gets all calls.
	until   time.Time // The end of the rest, or of the wait for the trial's result.
	onTrial bool

	inARow, calls, failures int
	windowBegan             time.Time
}

func (b *breaker) isOpen() bool { return b.rests > 0 }

func (b *breaker) isResting(now time.Time) bool { return b.rests > 0 && now.Before(b.until) }

func (b *breaker) begin(now time.Time) role {
	switch {
	case b.rests == 0:
		return ordinary
	case b.isResting(now):
		return anyway
	}
	b.onTrial, b.until = true, now.Add(instanceRestMax)
	return trial
}

func (b *breaker) end(now time.Time, r role, v verdict) {
	endsTrial := r == trial && b.onTrial
	switch {
	case v == abandoned:
		if endsTrial {
			b.onTrial, b.until = false, now
		}
	case b.rests == 0:
		if b.count(now, v) {
			b.rest(now)
		}
	case v == succeeded && r != ordinary:
		*b = breaker{}
	case endsTrial:
		b.rest(now)
	}
}

// count reports whether the instance must rest.
func (b *breaker) count(now time.Time, v verdict) bool {
	if now.Sub(b.windowBegan) >= breakerWindow {
		b.windowBegan, b.calls, b.failures = now, 0, 0
	}
	if b.calls++; v == succeeded {
		b.inARow = 0
		return false
	}
	b.inARow++
	b.failures++
	return v == unreachable || b.inARow >= failuresInARowMax || b.calls >= windowCallsMin && 2*b.failures >= b.calls
}

func (b *breaker) rest(now time.Time) {
	length := min(instanceRestMin<<min(b.rests, 16), instanceRestMax)
	*b = breaker{rests: b.rests + 1, until: now.Add(length*3/4 + rand.N(length/2))}
}

// retryBudget starts full.
type retryBudget struct {
	spent    float64
	refilled time.Time
}

func (b *retryBudget) earn() { b.spent = max(b.spent-retriesPerSuccess, 0) }

func (b *retryBudget) spend(now time.Time) bool {
	b.spent, b.refilled = max(b.spent-now.Sub(b.refilled).Seconds()*retriesPerSecond, 0), now
	if b.spent+1 > savedRetriesMax {
		return false
	}
	b.spent++
	return true
}
