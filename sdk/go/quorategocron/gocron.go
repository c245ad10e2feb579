// Package quorategocron lets several schedulers of gocron (github.com/go-co-op/gocron/v2) share their jobs.
//
// gocron can neither pass a guard to a job nor stop the job at a loss. A job that needs a fence calls [quorate.Client.Once].
package quorategocron

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/go-co-op/gocron/v2"

	"quorate.invalid/quorate"
	"quorate.invalid/quorate/internal/recent"
	"quorate.invalid/quorate/internal/scheduled"
)

// A locker remembers this many jobs, because a program may give each job a new name.
const jobsMax = 10_000

// The causes for which a scheduler leaves a job to another one, beside [quorate.ErrLockBusy].
var (
	ErrAlreadyRun = errors.New("quorategocron: the job has already run in this period")
	ErrNotLeader  = errors.New("quorategocron: this scheduler is not the leader")
)

// NewLocker returns a locker for [gocron.WithDistributedLocker]. The lock of a job is its name below dir.
//
// A lock alone would run a short job twice if the clocks differ. So each job also runs at most once in each period of the
// wall clock. Give the interval of the most frequent job, such as time.Minute for a crontab. Hosts that call on both
// sides of a period's end share one run. A job may wait up to 15 s for its period.
//
// A slower job is also skipped if another scheduler has run it since it was last due in this one. So each scheduler
// needs its own locker. Periods count in UTC; for one above an hour, see [NewLockerIn].
//
// gocron does not tell a locker whether the job has failed, so the job's last run has the result "ended".
func NewLocker(client *quorate.Client, dir string, period time.Duration) (gocron.Locker, error) {
	return NewLockerIn(client, dir, period, nil)
}

// NewLockerIn is [NewLocker] for a schedule in a time zone. A period above an hour then follows the clock of that zone, so
// a daily job also runs on the day that summer time shortens. All schedulers must give the same zone. Nil means none.
func NewLockerIn(client *quorate.Client, dir string, period time.Duration, zone *time.Location) (gocron.Locker, error) {
	if period < time.Millisecond {
		return nil, fmt.Errorf("quorategocron: %w: the period is %v; give a duration such as time.Minute", quorate.ErrInvalidArgument, period)
	}
	return &locker{
		client: client, dir: strings.TrimSuffix(dir, "/"), period: period, zone: zone,
		created: time.Now(), lastDue: recent.NewMap[int64](jobsMax),
	}, nil
}

type locker struct {
	client  *quorate.Client
	dir     string
	period  time.Duration
	zone    *time.Location
	created time.Time
	lastDue *recent.Map[int64] // The slot in which each job was last due in this scheduler.
}

func (l *locker) slot(now time.Time) int64 {
	return l.onClock(now) / l.period.Milliseconds() * l.period.Milliseconds()
}

// onClock returns the milliseconds since 1970 on the clock that the periods follow.
func (l *locker) onClock(now time.Time) int64 {
	// A timer may fire a moment before its time on the wall clock.
	now = now.Add(min(l.period/10, time.Second))
	// With the zone, shorter slots would repeat when summer time ends.
	if l.zone != nil && l.period > time.Hour {
		_, offset := now.In(l.zone).Zone()
		now = now.Add(time.Duration(offset) * time.Second)
	}
	return now.UnixMilli()
}

// covered notes that a job is due, and returns the first slot in which a run of another scheduler replaces this one.
// gocron does not tell the job's interval, but the time since the job was last due does.
func (l *locker) covered(key string, slot int64) int64 {
	before := l.slot(l.created)
	if last, known := l.lastDue.Swap(key, slot); known {
		before = last
	} else if forgotten, exists := l.lastDue.LastForgotten(); exists {
		// The job may have been due until then. An earlier slot would let its own last run replace this one.
		before = forgotten
	}
	// A run in the first tenth of the interval is the previous run, which has begun late.
	return min(slot, before+(slot-before)/10+1)
}

// Lock runs a work that lasts until Unlock, so that the client's Close waits for the job.
func (l *locker) Lock(ctx context.Context, key string) (gocron.Lock, error) {
	return l.lockAt(ctx, key, time.Now())
}

func (l *locker) lockAt(ctx context.Context, key string, now time.Time) (gocron.Lock, error) {
	// The default name of a job has the slashes of its package's path.
	name := l.dir + "/" + url.PathEscape(key)
	slot := l.slot(now)
	passed := time.Duration(l.onClock(now)-slot) * time.Millisecond
	call := &scheduled.Call{At: now, Slot: slot, Period: l.period, Passed: passed, Covered: l.covered(key, slot)}
	if l.zone == nil {
		call.PeriodInUTC = l.period
	}
	began, finished, result := make(chan struct{}), make(chan struct{}), make(chan error, 1)
	go func() {
		ran, err := l.client.Once(scheduled.With(ctx, call), name, slot, func(_ context.Context, _ *quorate.Guard, chosen int64) error {
			// An early call runs the next slot. That run must not replace this scheduler's next one.
			l.lastDue.Swap(key, chosen)
			close(began)
			<-finished
			return nil
		}, quorate.Wait(0))
		if !ran && err == nil {
			err = ErrAlreadyRun
		}
		result <- err
	}()
	select {
	case err := <-result:
		return nil, err
	case <-began:
		return unlocker(sync.OnceValue(func() error {
			close(finished)
			return <-result
		})), nil
	}
}

type unlocker func() error

func (u unlocker) Unlock(context.Context) error { return u() }

// Elector is for [gocron.WithDistributedElector]: only the leader's scheduler runs jobs.
type Elector struct {
	leadership atomic.Pointer[quorate.Leadership]
	cancel     context.CancelFunc
	done       chan struct{}
	result     error
}

// NewElector campaigns in the background, like [quorate.Client.Lead]. A job that is due without a leader is skipped.
func NewElector(client *quorate.Client, name, value string, opts ...quorate.CampaignOption) *Elector {
	ctx, cancel := context.WithCancel(context.Background())
	e := &Elector{cancel: cancel, done: make(chan struct{})}
	go func() {
		defer close(e.done)
		e.result = client.Lead(ctx, name, value, func(ctx context.Context, l *quorate.Leadership) error {
			e.leadership.Store(l)
			<-ctx.Done()
			return nil
		}, opts...)
	}()
	return e
}

// IsLeader returns nil or [ErrNotLeader]. It asks no member.
func (e *Elector) IsLeader(context.Context) error {
	if l := e.leadership.Load(); l != nil && l.Check() == nil {
		return nil
	}
	select {
	case <-e.done:
		return errors.Join(ErrNotLeader, e.result)
	default:
		return ErrNotLeader
	}
}

// Close resigns. Shut the scheduler down first, so that its jobs have ended. The result is always nil.
func (e *Elector) Close() error {
	e.cancel()
	<-e.done
	return nil
}
