// Elections. An election is a lock whose holder is the leader, and has a value that others can read.

package quorate

import (
	"context"
	"iter"
	"time"

	pb "quorate.invalid/quorate/internal/quoratev1"
)

// Leadership is the guard of a won election. Its token is the term, and Close resigns.
type Leadership struct {
	Guard
	name       []byte
	campaignID uint64
}

// Leader describes the leader of an election.
type Leader struct {
	Term  int64 // Larger than the terms of all earlier leaders.
	Value string
}

func leaderOf(answer *pb.LeaderResponse) *Leader {
	if answer.Leader == nil {
		return nil
	}
	return &Leader{Term: answer.Leader.Term, Value: string(answer.Leader.Value)}
}

// Campaign waits until the caller is the leader. Others can read value, which is often the caller's address.
func (c *Client) Campaign(ctx context.Context, name, value string, opts ...CampaignOption) (*Leadership, error) {
	l := &Leadership{name: []byte(name), campaignID: randomID()}
	ask := func(ctx context.Context, cn *conn, ttlMs, waitMs uint64) (*pb.AcquireResponse, error) {
		in := &pb.CampaignRequest{Name: l.name, CampaignId: l.campaignID, Value: []byte(value), TtlMs: ttlMs, WaitMs: waitMs}
		won, err := pb.NewElectionClient(cn.channel).Campaign(ctx, in)
		return &pb.AcquireResponse{Header: won.GetHeader(), Key: won.GetKey(), Token: won.GetTerm(), LeaseId: won.GetLeaseId()}, err
	}
	withdraw := unary(pb.Election_Resign_FullMethodName, &pb.ResignRequest{Name: l.name, CampaignId: l.campaignID}, new(pb.ResignResponse))
	// A term may last for days, so it has no spans.
	if err := c.acquire(ctx, &l.Guard, claim{name, "leadership of " + name, l.campaignID, ask, withdraw, noTrace{}}, collect(opts)); err != nil {
		return nil, err
	}
	return l, nil
}

// WithLeadership is like [Client.WithLock], for an election.
func (c *Client) WithLeadership(ctx context.Context, name, value string, work func(context.Context, *Leadership) error, opts ...CampaignOption) error {
	l, err := c.Campaign(ctx, name, value, opts...)
	if err != nil {
		return err
	}
	return l.scope(ctx, func(ctx context.Context) error { return work(ctx, l) })
}

// Proclaim changes the leader's value, or fails with [ErrLockLost]. It is safe to repeat.
func (l *Leadership) Proclaim(ctx context.Context, value string) error {
	if err := l.checkFence(); err != nil {
		return err
	}
	in := &pb.ProclaimRequest{Name: l.name, CampaignId: l.campaignID, Term: l.token, Value: []byte(value)}
	failure := l.client.call(ctx, writesWithoutID, unary(pb.Election_Proclaim_FullMethodName, in, new(pb.ProclaimResponse)))
	if failure != nil && failure.Reason == ErrLockLost {
		l.renewal.lose(keyDeleted)
	}
	return failure.orNil()
}

// Leader returns the leader of an election, or nil if it has none.
func (c *Client) Leader(ctx context.Context, name string) (*Leader, error) {
	var out pb.LeaderResponse
	if err := c.read(ctx, pb.Election_Leader_FullMethodName, &pb.LeaderRequest{Name: []byte(name)}, &out); err != nil {
		return nil, err
	}
	return leaderOf(&out), nil
}

// Observe yields the current leader and then each change, with nil for no leader. It continues at another member when one
// fails; leaders that come and go meanwhile are left out. An error, such as the end of ctx, is the last item.
func (c *Client) Observe(ctx context.Context, name string) iter.Seq2[*Leader, error] {
	return func(yield func(*Leader, error) bool) {
		observing, cancel := context.WithCancel(c.closing)
		defer cancel()
		defer context.AfterFunc(ctx, cancel)()
		// Without a first answer in the time of a call, the endpoints are probably wrong.
		firstAnswer := time.AfterFunc(c.timeout, cancel)
		defer firstAnswer.Stop()

		var (
			seen   *pb.Header
			known  Leader
			last   *Error
			pauses = backoff{limit: streamPauseMax}
		)
		follow := func(ctx context.Context, cn *conn) error {
			in := &pb.ObserveRequest{Name: []byte(name)}
			if cn.cluster == seen.GetClusterId() {
				in.MinRevision = seen.GetRevision()
			}
			s, err := subscribe(ctx, cn, pb.Election_Observe_FullMethodName, in)
			if err != nil {
				return err
			}
			defer s.close()
			for {
				var answer pb.LeaderResponse
				if err := s.receive(&answer); err != nil {
					return err
				}
				firstAnswer.Stop()
				now := Leader{answer.Leader.GetTerm(), string(answer.Leader.GetValue())}
				if (seen == nil || now != known) && !yield(leaderOf(&answer), nil) {
					return nil
				}
				seen, known, last, pauses.failures = answer.Header, now, nil, 0
			}
		}
		for observing.Err() == nil {
			failure := c.attempt(observing, follow)
			switch {
			case failure == nil:
				return
			case observing.Err() != nil:
			case !failure.temporary || seen == nil && c.pool.isFinal(failure):
				yield(nil, failure.withOutcome(HappenedNo))
				return
			default:
				last = failure
				c.sleep(observing, pauses.next(failure))
			}
		}
		if c.closing.Err() != nil {
			yield(nil, closedError("client"))
		} else {
			yield(nil, stopped(ctx, last))
		}
	}
}
