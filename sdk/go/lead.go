// A leader that campaigns again. Only its program, or the work's own end at a healthy cluster, ends it.

package quorate

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"
)

// Lead runs work whenever the caller is the leader. After a loss it cancels the context of work, waits for work to return,
// and campaigns again. It outlasts outages and refusals.
//
// Lead also resigns and campaigns again if work fails through an outage, a lost lock or lease, or [ErrUnauthenticated].
// During an outage, and for one [TTL] after it, each error of work counts as such a failure.
//
// If work otherwise returns while the caller leads, Lead resigns and returns that result. It also returns for a wrong
// argument, and at the end of a [Wait]. It logs these ends as a warning, but not the end of ctx or [ErrClosed].
func (c *Client) Lead(ctx context.Context, name, value string, work func(context.Context, *Leadership) error, opts ...CampaignOption) error {
	return c.logEnd(ctx, "leader", name, func() (_, _ error) { return c.lead(c.tracer.Detach(ctx), name, value, work, opts) })
}

func (c *Client) lead(ctx context.Context, name, value string, work func(context.Context, *Leadership) error, opts []CampaignOption) (_, failure error) {
	running, cancel := alsoUntil(ctx, c.stopping)
	defer cancel()
	var (
		ttl      = cmp.Or(collect(opts).ttl, defaultLockTTL)
		failures = retryLog{client: c, name: name}
		term     int64 // The caller's last one.
		inSeries bool  // The work has failed through the cluster, and no term has lasted since.
	)
	for c.endOfJob(ctx) == nil {
		var (
			began, ended   time.Time
			leads, failing bool // At the end of the work.
			result         error
		)
		err := c.WithLeadership(ctx, name, value, func(ctx context.Context, l *Leadership) error {
			if c.stopping.Err() != nil { // The client drains, and would cancel the work in a moment.
				return nil
			}
			began, term, failures.warned = time.Now(), l.token, false
			result = work(ctx, l)
			ended, leads, failing = time.Now(), l.Check() == nil, c.monitor.failing.Load()
			return nil
		}, opts...)
		inSeries = inSeries && ended.Sub(began) < ttl+c.timeout
		// The resignation may be the first call that shows the outage.
		blamesCluster := result != nil && (hasClusterCause(result) || failing || c.monitor.hadOutageSince(ended.Add(-ttl)))
		switch {
		case leads && (!blamesCluster || c.endOfJob(ctx) != nil):
			return result, nil
		case c.endOfJob(ctx) != nil:
		case leads && inSeries:
			c.sleep(running, refusalPause)
		case leads:
			inSeries = true
			c.logger.Warn("quorate: the leader's work has failed; campaigning again", "election", name, "error", c.concealed(result))
			c.sleep(running, callPauseMax)
		case !began.IsZero():
			c.logger.Warn("quorate: the leadership is lost; campaigning again", "election", name, "error", err)
		case errors.Is(err, ErrLockBusy) && term != 0 && !c.hasOtherLeader(running, name, term):
			// After a failed resignation, the caller's own key stays until its lease ends.
			c.sleep(running, refusalPause)
		case errors.Is(err, ErrInvalidArgument), errors.Is(err, ErrLockBusy), errors.Is(err, ErrLockConflict), errors.Is(err, ErrTooLarge):
			return nil, err
		default:
			c.sleep(running, failures.note(err))
		}
	}
	return nil, c.endOfJob(ctx)
}

// hasOtherLeader also says yes after a refusal, so that a missing right cannot make a [Wait] endless.
func (c *Client) hasOtherLeader(ctx context.Context, name string, ownTerm int64) bool {
	leader, err := c.Leader(ctx, name)
	return err != nil && !isOutage(err) || leader != nil && leader.Term != ownTerm
}

// hasClusterCause looks at all wrapped and joined errors. [errors.As] would stop at the first [Error].
func hasClusterCause(err error) bool {
	if e, ok := err.(*Error); ok {
		isTemporary := (e.Kind == Retry || e.Kind == RetrySameID) && e.Reason != ErrLockBusy && !errors.Is(e, context.Canceled)
		if isTemporary || e.Kind == Reacquire || e.Reason == ErrUnauthenticated {
			return true
		}
	}
	switch wrapper := err.(type) {
	case interface{ Unwrap() error }:
		return hasClusterCause(wrapper.Unwrap())
	case interface{ Unwrap() []error }:
		return slices.ContainsFunc(wrapper.Unwrap(), hasClusterCause)
	}
	return false
}
