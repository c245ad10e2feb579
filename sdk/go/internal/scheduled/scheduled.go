// Package scheduled lets the locker for gocron change a call of Client.Once, without options in the public API.
package scheduled

import (
	"context"
	"time"
)

// A tick is one due time of the scheduler, which calls on each host. These bounds are those of "quorate once --per".
const (
	// The calls of one tick may be this far apart. A longer time would let more runs by hand replace a tick.
	spreadMax = 15 * time.Minute
	// A call may be this early. Cron's last call in a period, a minute before its end, must not count as early.
	earlyMax = 15 * time.Second
)

// A Call comes from a scheduler that runs the job itself, so the result of the job is unknown.
// Once fails if it skips a slot whose run has failed or was lost.
type Call struct {
	// At is the time of the call, and Slot that of its period. Passed is the part of the period that is over.
	At             time.Time
	Slot           int64
	Period, Passed time.Duration
	// Covered is the lowest record that skips the call. It is at most the slot.
	Covered int64
	// PeriodInUTC is the length of a slot if the caller has named no time zone, and otherwise 0.
	PeriodInUTC time.Duration
}

// A Run is the last run of a job, whose slot is recorded.
type Run struct {
	Slot       int64
	Called     time.Time // Zero if it is unknown.
	OnThisHost bool
}

// Choose returns whether the call runs, its slot, and the time from the call until it may begin.
func (c *Call) Choose(last Run) (isDue bool, slot int64, early time.Duration) {
	// The spread is below half a period, so the calls of two ticks are farther apart.
	period, spread := c.Period.Milliseconds(), min(c.Period*2/5, spreadMax)
	since := c.At.Sub(last.Called)
	switch {
	case last.Called.IsZero() || c.Covered <= c.Slot-period:
		// Covered alone decides for a job that is slower than the period.
	case last.Slot == c.Slot-period && max(since.Abs(), c.Passed) <= spread:
		// A host calls once for each tick, so its own run was a late one.
		return last.OnThisHost, c.Slot, 0
	case last.Slot == c.Slot && min(since, c.Passed) >= c.Period-min(spread, earlyMax):
		return true, c.Slot + period, c.Period - c.Passed
	}
	return last.Slot < c.Covered, c.Slot, 0
}

type key struct{}

// With returns the context for the call of Once.
func With(ctx context.Context, call *Call) context.Context {
	return context.WithValue(ctx, key{}, call)
}

// From returns nil for an ordinary call.
func From(ctx context.Context) *Call {
	call, _ := ctx.Value(key{}).(*Call)
	return call
}
