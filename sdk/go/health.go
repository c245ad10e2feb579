// The health function of a registration. Only one call runs at a time, and nothing waits for a call that hangs.
//
// Readers of the service see the note. So it has only the type of an error, whose text may hold a password.

package quorate

import (
	"context"
	"errors"
	"fmt"
	"time"

	pb "quorate.invalid/quorate/internal/quoratev1"
)

const (
	defaultHealthInterval = 2 * time.Second
	defaultHealthTimeout  = 5 * time.Second
)

// HealthFunc makes the instance follow the health of the program. The client calls check once before it registers the
// instance, and then after each [HealthInterval].
//
// Nil is passing, and an error or a panic is critical. A [Health] is an error too, so check can return [Warning].
// An unknown Health is critical, and so is an error that wraps [Passing].
// After the [HealthTimeout], the instance is critical and the context ends. The next call waits until check has returned.
// The cluster gets only the type of an error, and the log gets its text until the client has opened a sealed value.
//
// The instance has the worse of the last result and the last [Registration.Report]. Register refuses a TTL check beside it.
// Other [Checks] must pass too.
func HealthFunc(check func(context.Context) error) RegisterOption {
	return option(func(o *options) {
		o.require(check != nil, "the function of HealthFunc is nil")
		o.health = check
	})
}

// HealthInterval sets the pause between two calls of the [HealthFunc]. The default is 2 s.
func HealthInterval(pause time.Duration) RegisterOption {
	return option(func(o *options) {
		o.require(pause >= time.Millisecond, "the health interval is "+pause.String()+"; give a duration such as 2*time.Second")
		o.healthInterval = pause
	})
}

// HealthTimeout limits a call of the [HealthFunc]. The default is 5 s.
func HealthTimeout(limit time.Duration) RegisterOption {
	return option(func(o *options) {
		o.require(limit >= time.Millisecond, "the health timeout is "+limit.String()+"; give a duration such as 5*time.Second")
		o.healthTimeout = limit
	})
}

// healthReport is the health of an instance according to one source. The zero value is better than all others.
type healthReport struct {
	health pb.Health // A worse health has a larger number.
	note   string
}

// worse prefers the program's own note if both have the same health.
func worse(report, finding healthReport) healthReport {
	if finding.health > report.health || finding.health == report.health && report.note == "" {
		return finding
	}
	return report
}

type healthResult struct {
	health Health
	note   string
	detail string // Only for the log.
}

type healthFunc struct {
	check             func(context.Context) error
	interval, timeout time.Duration
}

// follow passes each result to found, until ctx ends.
func (f healthFunc) follow(ctx context.Context, found func(healthResult)) {
	for ctx.Err() == nil {
		f.callOnce(ctx, found)
		select {
		case <-time.After(f.interval):
		case <-ctx.Done():
		}
	}
}

// callOnce ignores a late result. Otherwise a function that is always slow would make the instance come and go.
func (f healthFunc) callOnce(ctx context.Context, found func(healthResult)) {
	limited, cancel := context.WithTimeout(ctx, f.timeout)
	defer cancel()
	var result healthResult
	returned := make(chan struct{})
	go func() {
		defer close(returned)
		defer func() {
			if cause := recover(); cause != nil {
				result = healthResult{Critical, fmt.Sprintf("the health function has panicked with %T", cause), fmt.Sprint(cause)}
			}
		}()
		result = healthResult{health: Critical, note: "the health function has ended its goroutine"}
		result = resultOf(f.check(limited))
	}()
	select {
	case <-returned:
	case <-limited.Done():
	}
	switch {
	case ctx.Err() != nil:
	case !isOver(limited):
		found(result)
	default:
		found(healthResult{health: Critical, note: fmt.Sprint("the health function has not returned within ", f.timeout)})
		select {
		case <-returned:
		case <-ctx.Done():
		}
	}
}

func resultOf(err error) healthResult {
	var health Health
	switch {
	case err == nil || err == Passing:
		return healthResult{health: Passing}
	case !errors.As(err, &health):
		return healthResult{Critical, fmt.Sprintf("the health function has failed with %T", err), err.Error()}
	case errors.Is(err, Critical):
		return healthResult{Critical, "the health function has returned critical", err.Error()}
	case health == Warning:
		return healthResult{Warning, "the health function has returned warning", err.Error()}
	}
	return healthResult{Critical, "the health function has returned an unknown result", err.Error()}
}

// followHealth closes r.checked after the first result.
func (r *Registration) followHealth(f healthFunc) {
	last, isFirst := healthResult{health: Passing}, true
	f.follow(r.leaving, func(result healthResult) {
		isNews := result.health != last.health || result.note != last.note
		if last = result; isNews && result.health == Passing {
			r.client.logger.Warn("quorate: the health function is passing again", "instance", r.current().Id)
		} else if isNews {
			if result.detail != "" && r.client.hasOpened.Load() {
				result.detail = "an error " + hiddenText
			}
			r.client.logger.Warn("quorate: "+result.note, "instance", r.current().Id, "health", result.health, "error", result.detail)
		}
		r.setFinding(healthReport{healths[result.health], cutText(result.note, healthNoteBytesMax)})
		if isFirst {
			isFirst = false
			close(r.checked)
		}
	})
}
