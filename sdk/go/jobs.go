// Jobs that run once in the cluster.
//
// The record of a job is written only through the guard of its lock, and only rises.

package quorate

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"strconv"
	"strings"
	"time"

	"quorate.invalid/quorate/internal/scheduled"
)

// A record that is ahead by two periods and this time comes from a wrong clock, and stops the job.
const recordAheadMax = time.Minute

// errPanicked stands for the result of a work that has not returned.
var errPanicked = errors.New("the work has panicked, or has ended its goroutine")

// A Job is the work for one slot. The loss of the lock and [Client.Close] cancel ctx.
type Job func(ctx context.Context, guard *Guard, slot int64) error

// Once runs work unless a program of the cluster has run this slot or a later one. It reports whether work was called.
// It holds the lock name meanwhile, and keeps the last slot in the key name + ".slot". The key name + ".last-run"
// gets the owner, the times and the result. Once warns if it skips a slot whose run has failed or was stopped.
//
// By default it records the slot first, so work runs at most once. See [AtLeastOnce].
func (c *Client) Once(ctx context.Context, name string, slot int64, work Job, opts ...JobOption) (ran bool, err error) {
	run := jobRun{client: c, name: name, slot: slot, allowed: c.admitting, scheduled: scheduled.From(ctx)}
	if run.scheduled != nil {
		run.allowed = c.stopping
	}
	o := collect(opts)
	if err = run.try(ctx, work, *o); err == nil && !run.began {
		err = run.reportSkip(ctx, o.atLeastOnce)
	}
	return run.began, err
}

// jobRun is one attempt to run a slot.
type jobRun struct {
	client *Client
	name   string
	slot   int64
	ends   time.Time // After this time the work does not begin. Zero without a limit.

	// No work begins after this has ended. A request may need Once during the drain, but a schedule leaves its slot to others.
	allowed context.Context

	scheduled *scheduled.Call // Nil unless a scheduler runs the job.
	early     time.Duration   // The scheduler has called this long before the period of the slot.

	recorded  int64
	hasRecord bool
	began     bool
	trace     lastRun
	settled   bool // The run has succeeded under the lock, or is recorded as a success. A later loss is no error.
}

func (r *jobRun) key() string { return r.name + ".slot" }

func (r *jobRun) isDue(ctx context.Context) (bool, error) {
	ctx, cancel := alsoUntil(ctx, r.allowed)
	defer cancel()
	kv, err := r.client.Get(ctx, r.key())
	inTime := r.ends.IsZero() || time.Now().Before(r.ends)
	switch {
	case r.allowed.Err() != nil:
		return false, closedError("client")
	case errors.Is(err, ErrKeyNotFound):
		r.hasRecord = false
		return inTime, nil
	case err != nil:
		return false, err
	}
	recorded, err := parseSlot(kv.Value)
	if err != nil {
		return false, newError(FixRequest, ErrPrecondition, "the key %s must hold the last slot as a number; correct or delete it", r.key())
	}
	r.recorded, r.hasRecord = recorded, true
	if r.scheduled != nil {
		var due bool
		due, r.slot, r.early = r.scheduled.Choose(r.recordedRun(ctx))
		return due, nil
	}
	return inTime && r.slot > recorded, nil
}

func (r *jobRun) try(ctx context.Context, work Job, o options) error {
	if o.err != nil {
		return o.err
	}
	if due, err := r.isDue(ctx); !due {
		return err
	}
	if left := time.Until(r.ends); !r.ends.IsZero() && (o.wait == nil || *o.wait > left) {
		o.wait = &left
	}
	g, err := r.client.lock(ctx, r.name, &o)
	if err != nil {
		return err
	}
	err = g.scope(ctx, func(ctx context.Context) error {
		if due, err := r.isDue(ctx); !due {
			return err
		}
		if r.early > 0 && !r.client.sleep(ctx, time.Until(r.scheduled.At.Add(r.early))) {
			return stopped(ctx, nil)
		}
		return r.runWithTrace(ctx, g, func() error { return r.runAndRecord(ctx, g, work, o.atLeastOnce) })
	})
	if r.settled {
		return nil
	}
	return err
}

func (r *jobRun) runAndRecord(ctx context.Context, g *Guard, work Job, atLeastOnce bool) error {
	if !atLeastOnce {
		if err := r.record(ctx, g); err != nil {
			return err
		}
	}
	// The confirmation of the record can arrive after a loss.
	if err := g.Check(); err != nil {
		return err
	}
	r.began = true
	if err := work(ctx, g, r.slot); err != nil || !atLeastOnce {
		return err
	}
	err := r.record(ctx, g)
	if r.settled = err == nil || r.isRecordedDespite(err); r.settled {
		return nil
	}
	return err
}

// isRecordedDespite reads the slot if a failed write of the record may have been applied, or the lock has passed on.
func (r *jobRun) isRecordedDespite(failure error) bool {
	var e *Error
	if !errors.As(failure, &e) || e.Happened == HappenedNo && e.Reason != ErrLockLost {
		return false
	}
	// The loss of the lock has ended the context of the work.
	kv, err := r.client.Get(r.client.patient, r.key())
	recorded, malformed := parseSlot(kv.Value)
	return err == nil && malformed == nil && recorded >= r.slot
}

func parseSlot(text string) (int64, error) { return strconv.ParseInt(strings.TrimSpace(text), 10, 64) }

// record uses up the slot, unless the work was told to stop: it may then have returned early.
func (r *jobRun) record(ctx context.Context, g *Guard) error {
	if err := g.Check(); err != nil {
		return err
	}
	if ctx.Err() != nil {
		return stopped(ctx, nil)
	}
	// A cancel would leave open whether the slot is used up.
	return g.Put(context.WithoutCancel(ctx), r.key(), strconv.FormatInt(r.slot, 10))
}

// Every calls [Client.Once] in each period, beginning with the present one. The slot is the start of the period, in
// milliseconds since the Unix epoch. Missed slots are logged, and not made up.
//
// Every logs the errors of work, and outlasts outages and refusals. It returns only for a wrong argument, which it
// also logs, at the end of ctx, or with [ErrClosed].
func (c *Client) Every(ctx context.Context, name string, period time.Duration, work Job, opts ...JobOption) error {
	return c.logEnd(ctx, "job", name, func() (_, _ error) { return nil, c.every(c.tracer.Detach(ctx), name, period, work, opts) })
}

func (c *Client) every(ctx context.Context, name string, period time.Duration, work Job, opts []JobOption) error {
	if period < time.Millisecond {
		return invalid("the period is %v; give a duration such as time.Minute", period)
	}
	running, cancel := alsoUntil(ctx, c.stopping)
	defer cancel()
	var (
		o, length   = collect(opts), period.Milliseconds()
		failures    = retryLog{client: c, name: name}
		finished    = int64(-1)
		warnedGap   = int64(-1) // The record before the last gap that was logged.
		warnedAhead bool
	)
	for c.endOfJob(ctx) == nil {
		slot := time.Now().UnixMilli() / length * length
		run := jobRun{client: c, name: name, slot: slot, allowed: c.stopping, ends: time.UnixMilli(slot + length)}
		if slot == finished {
			// The wall clock may be set meanwhile.
			c.sleep(running, min(time.Until(run.ends), clockInterval))
			continue
		}
		err := run.try(ctx, func(ctx context.Context, g *Guard, slot int64) error {
			if missed := (slot - run.recorded - 1) / length; run.hasRecord && missed > 0 && run.recorded != warnedGap {
				warnedGap = run.recorded
				c.logger.Warn("quorate: the job has missed slots", "job", name, "slots", missed)
			}
			return work(ctx, g, slot)
		}, *o)
		if run.began && err != nil && (run.trace.Result == runFailed || c.endOfJob(ctx) == nil) {
			c.logger.Warn("quorate: the job has failed", "job", name, "slot", slot, "error", c.concealed(err))
		}
		if !warnedAhead && run.recorded > slot+2*length+recordAheadMax.Milliseconds() {
			warnedAhead = true
			c.logger.Warn("quorate: the job does not run, because its record is in the future; check the clocks, and delete the key",
				"key", run.key(), "slot", run.recorded)
		}
		switch {
		case c.endOfJob(ctx) != nil:
		case run.began || err == nil || errors.Is(err, ErrLockBusy):
			finished, failures.warned = slot, false
		case errors.Is(err, ErrInvalidArgument):
			return err
		default:
			c.sleep(running, failures.note(err))
		}
	}
	return c.endOfJob(ctx)
}

// logEnd warns if loop ends unasked, because a program that has started it with "go" does not see its result.
// loop returns the result of the program's work, or a failure of the library.
func (c *Client) logEnd(ctx context.Context, what, name string, loop func() (result, failure error)) error {
	var result, failure error = nil, errPanicked
	defer func() {
		if c.endOfJob(ctx) == nil {
			cause := cmp.Or(failure, c.concealed(result), errors.New("the work has returned"))
			c.logger.Warn("quorate: the "+what+" has ended for good", "name", name, "cause", cause)
		}
	}()
	result, failure = loop()
	return cmp.Or(failure, result)
}

// endOfJob returns why a job must end, or nil.
func (c *Client) endOfJob(ctx context.Context) error {
	switch {
	case c.stopping.Err() != nil:
		return closedError("client")
	case ctx.Err() != nil:
		return stopped(ctx, nil)
	}
	return nil
}

// levelOf keeps the effects of an outage out of the log, because the monitor reports the outage itself.
func (c *Client) levelOf(err error) slog.Level {
	if (isOutage(err) || errors.Is(err, ErrClosed)) && c.monitor.failing.Load() {
		return slog.LevelDebug
	}
	return slog.LevelWarn
}

// retryLog warns once about a series of refusals.
type retryLog struct {
	client *Client
	name   string
	warned bool
}

// note returns the pause before the next attempt.
func (l *retryLog) note(err error) time.Duration {
	if isOutage(err) || errors.Is(err, ErrLockLost) {
		return callPauseMax
	}
	if !l.warned {
		l.warned = true
		l.client.logger.Warn("quorate: cannot start the job; trying again", "job", l.name, "error", err)
	}
	return refusalPause
}
