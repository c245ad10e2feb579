// The key NAME.last-run, which says who has last run a job, when, and with what result.
//
// Only a scheduler's call uses the key to choose its slot. A failure to read or write it fails no job.
// The key may hold any text.

package quorate

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"

	"quorate.invalid/quorate/internal/scheduled"
)

const (
	errorCharactersMax = 200
	// The client remembers a logged refusal for this many jobs, because a program may give each job a new name.
	refusedJobsMax = 256
	// Summer time moves a run by an hour. The rest allows for a late start.
	clockChangeMax = 65 * time.Minute
)

type runResult string

const (
	runRunning runResult = "running"
	runOK      runResult = "ok"
	runFailed  runResult = "failed"
	runStopped runResult = "stopped" // The work was told to stop, and has not failed.
	runEnded   runResult = "ended"   // Only the scheduler knows the result.
	runLost    runResult = "lost"    // Never stored: the result is "running", but the holder's key is gone.
)

type lastRun struct {
	Slot     int64     `json:"slot,string"`
	Owner    string    `json:"owner"`
	Key      string    `json:"key"`
	CalledMs int64     `json:"called_ms,omitempty"`
	BeganMs  int64     `json:"began_ms"`
	EndedMs  int64     `json:"ended_ms,omitempty"`
	Result   runResult `json:"result"`
	Error    string    `json:"error,omitempty"`
}

func (r *jobRun) lastRunKey() string { return r.name + ".last-run" }

// runWithTrace runs the work between the two writes of the last run. A panic passes through, and counts as a failure.
func (r *jobRun) runWithTrace(ctx context.Context, g *Guard, run func() error) (err error) {
	r.trace = lastRun{Slot: r.slot, Owner: processOwner(), Key: g.key, BeganMs: time.Now().UnixMilli(), Result: runRunning}
	if r.scheduled != nil {
		r.trace.CalledMs = r.scheduled.At.UnixMilli()
	}
	_ = r.putLastRun(g)
	err = errPanicked
	defer func() {
		signalled := !r.settled && (ctx.Err() != nil || g.Check() != nil)
		switch {
		case r.began && r.scheduled != nil:
			r.trace.Result = runEnded
		case signalled && (err == nil || errors.Is(err, context.Canceled) || errors.Is(err, ErrClosed)):
			r.trace.Result = runStopped
		case err != nil:
			line, _, _ := strings.Cut(fmt.Sprintf("%.*v", errorCharactersMax, r.client.concealed(err)), "\n")
			r.trace.Result, r.trace.Error = runFailed, strings.TrimSpace(line)
		default:
			r.trace.Result = runOK
		}
		r.trace.EndedMs = time.Now().UnixMilli()
		failure := r.putLastRun(g)
		r.settled = r.settled || err == nil && !signalled && (failure == nil || isOutage(failure))
	}()
	return run()
}

// putLastRun does not use the context of the work, because a stopped work also has a result.
func (r *jobRun) putLastRun(g *Guard) error {
	ctx, cancel := context.WithTimeout(r.client.patient, r.client.closeLimit())
	defer cancel()
	value, _ := json.Marshal(r.trace) // Strings and numbers always have a JSON form.
	err := g.Put(ctx, r.lastRunKey(), string(value))
	r.noteRefusal(err)
	return err
}

// readLastRun returns the zero value unless the key describes the recorded slot.
func (r *jobRun) readLastRun(ctx context.Context) (last lastRun) {
	kv, err := r.client.Get(ctx, r.lastRunKey())
	r.noteRefusal(err)
	if json.Unmarshal([]byte(kv.Value), &last) != nil || last.Slot != min(r.slot, r.recorded) {
		return lastRun{}
	}
	return last
}

func (r *jobRun) recordedRun(ctx context.Context) scheduled.Run {
	last := r.readLastRun(ctx)
	run := scheduled.Run{Slot: r.recorded, OnThisHost: hostOf(last.Owner) == hostOf(processOwner())}
	if ms := cmp.Or(last.CalledMs, last.BeganMs); ms != 0 && last.Slot == r.recorded {
		run.Called = time.UnixMilli(ms)
	}
	return run
}

func hostOf(owner string) string { return strings.TrimRight(owner, "0123456789") }

func (r *jobRun) noteRefusal(err error) {
	e, _ := err.(*Error)
	if e == nil || e.Reason == "" || e.Reason == ErrKeyNotFound || e.Kind == Reacquire || isOutage(e) {
		return
	}
	if _, warned := r.client.refusedLastRuns.Swap(r.name, struct{}{}); !warned {
		r.client.logger.Warn("quorate: cannot use the key for the last run; the job runs without it", "key", r.lastRunKey(), "error", err)
	}
}

// isLost reads the last run again, because the holder may have finished since the first read.
func (r *jobRun) isLost(ctx context.Context, last lastRun) bool {
	if last.Result != runRunning {
		return false
	}
	_, err := r.client.Get(ctx, last.Key)
	return errors.Is(err, ErrKeyNotFound) && r.readLastRun(ctx) == last
}

// reportSkip logs a skipped slot. Only a scheduler gets an error, if the slot's run did not succeed.
func (r *jobRun) reportSkip(ctx context.Context, atLeastOnce bool) error {
	ctx, cancel := alsoUntil(ctx, r.allowed)
	defer cancel()
	last, logger := lastRun{}, r.client.logger.With("job", r.name, "slot", r.slot)
	if !atLeastOnce { // Otherwise the record proves a success.
		last = r.readLastRun(ctx)
	}
	if r.scheduled != nil && r.isLost(ctx, last) {
		last.Result = runLost
	}
	switch {
	case last.Result == runFailed || last.Result == runStopped || last.Result == runLost:
		logger.Warn("quorate: skipping a slot whose run did not succeed; AtLeastOnce repeats such a run", "result", last.Result, "owner", last.Owner)
		if r.scheduled != nil {
			return newError(GiveUp, "", "the run of %s for this slot did not succeed (%s); to repeat such runs, call Once with AtLeastOnce", r.name, last.Result)
		}
	case r.scheduled != nil && last.BeganMs > 0 && isAlmostAPeriod(time.Since(time.UnixMilli(last.BeganMs)), r.scheduled.PeriodInUTC):
		logger.Warn("quorate: skipping a slot that ran almost a period ago; if the schedule has a time zone, pass that zone to NewLockerIn")
	default:
		logger.Debug("quorate: skipping a slot that has already run")
	}
	return nil
}

// isAlmostAPeriod reports whether summer time may have put two runs with this distance into one slot.
func isAlmostAPeriod(distance, period time.Duration) bool {
	return period > time.Hour && distance >= max(period-clockChangeMax, period/2)
}
