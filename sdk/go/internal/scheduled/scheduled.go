// Package scheduled lets the locker for gocron change a call of Client.Once, without options in the public API.
package scheduled

import (
	"context"
	"time"
)

// A Call comes from a scheduler that runs the job itself, so the result of the job is unknown.
// Once fails if it skips a slot whose run has failed or was lost.
type Call struct {
	// Covered is the lowest record that skips the call. It is at most the slot.
	Covered int64
	// PeriodInUTC is the length of a slot if the caller has named no time zone, and otherwise 0.
	PeriodInUTC time.Duration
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
