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
)

// The causes for which a scheduler leaves a job to another one, beside [quorate.ErrLockBusy].
var (
	ErrAlreadyRun = errors.New("quorategocron: the job has already run in this period")
	ErrNotLeader  = errors.New("quorategocron: this scheduler is not the leader")
)

// NewLocker returns a locker for [gocron.WithDistributedLocker]. The lock of a job is its name below dir.
//
// A lock alone would run a short job twice if the clocks differ. So each job also runs at most once in each period of the
// wall clock. Give the interval of the most frequent job, such as time.Minute for a crontab.
func NewLocker(client *quorate.Client, dir string, period time.Duration) (gocron.Locker, error) {
	if period < time.Millisecond {
		return nil, fmt.Errorf("quorategocron: %w: the period is %v; give a duration such as time.Minute", quorate.ErrInvalidArgument, period)
	}
	return locker{client, strings.TrimSuffix(dir, "/"), period.Milliseconds()}, nil
}

type locker struct {
	client   *quorate.Client
	dir      string
	periodMs int64
}

// Lock runs a work that lasts until Unlock, so that the client's Close waits for the job.
func (l locker) Lock(ctx context.Context, key string) (gocron.Lock, error) {
	// The default name of a job has the slashes of its package's path.
	name := l.dir + "/" + url.PathEscape(key)
	// A timer may fire a moment before its time on the wall clock.
	slot := (time.Now().UnixMilli() + min(l.periodMs/10, 1000)) / l.periodMs * l.periodMs
	began, finished, result := make(chan struct{}), make(chan struct{}), make(chan error, 1)
	go func() {
		ran, err := l.client.Once(ctx, name, slot, func(context.Context, *quorate.Guard, int64) error {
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
