// The state of a client: whether the cluster serves it.
//
// Only an answer that needs a quorum ends an outage. After a failure the monitor asks for such an answer itself, so the
// state does not depend on the calls that the program makes.

package quorate

import (
	"context"
	"errors"
	"iter"
	"sync"
	"sync/atomic"
	"time"

	pb "quorate.invalid/quorate/internal/quoratev1"
)

const (
	// An election or the move to another member takes less than this.
	outageTime = 3 * time.Second
	// Most failures are over after this time, and then cost no probe.
	firstProbePause = time.Second
	probeTimeout    = 2 * time.Second
)

// ClientState says whether the cluster serves a [Client].
type ClientState string

// The states of a [Client].
const (
	ClientConnected   ClientState = "connected"
	ClientInterrupted ClientState = "interrupted" // Requests have reached no quorum for 3 s, or since the start.
)

// State returns the present state. The client logs each change once, as a warning.
func (c *Client) State() ClientState { return c.monitor.states.latest().value }

// States yields the present state, and then the later ones. A slow loop gets the newest 16.
// The loop ends with ctx, or when the client is closed.
func (c *Client) States(ctx context.Context) iter.Seq[ClientState] {
	states := &c.monitor.states
	return func(yield func(ClientState) bool) { states.follow(ctx, c.closing, states.latest(), yield) }
}

type monitor struct {
	client  *Client
	states  history[ClientState]
	failing atomic.Bool           // A request has failed since the last answer of a quorum.
	outage  atomic.Pointer[Error] // The cause, while the client is interrupted.

	lastOutage atomic.Pointer[time.Time] // When an outage last failed a call, or ended.

	mu      sync.Mutex // Orders the changes and their log lines. Readers do not take it.
	since   time.Time
	probing bool
}

// failed notes a request that the cluster could not serve. With atOnce, the client does not wait for outageTime.
func (m *monitor) failed(failure *Error, atOnce bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.failing.Swap(true) {
		m.since = time.Now()
	}
	lasts := atOnce || m.outage.Load() != nil || time.Since(m.since) >= outageTime
	if m.client.stopping.Err() != nil {
		if lasts {
			m.client.hurry()
		}
		return
	}
	if lasts && m.outage.Load() == nil {
		m.outage.Store(failure.withOutcome(HappenedNo))
		m.client.logger.Warn("quorate: the Quorate cluster is unreachable", "cause", failure.Message)
		m.states.add(ClientInterrupted)
	}
	if !m.probing {
		m.probing = true
		m.client.spawn(m.probe)
	}
}

// gaveUp notes the final error of a call, and returns it.
func (m *monitor) gaveUp(failure *Error) *Error {
	if isOutage(failure) {
		m.noteOutage()
	}
	return failure
}

func (m *monitor) noteOutage() {
	now := time.Now()
	m.lastOutage.Store(&now)
}

func (m *monitor) hadOutageSince(since time.Time) bool {
	last := m.lastOutage.Load()
	return last != nil && last.After(since)
}

func (m *monitor) sawQuorum() {
	if !m.failing.Load() {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.failing.Store(false)
	if m.outage.Swap(nil) != nil {
		m.noteOutage()
		m.client.logger.Warn("quorate: the Quorate cluster is reachable again")
		m.states.add(ClientConnected)
	}
}

func (m *monitor) probe() {
	c := m.client
	for pause, refused := firstProbePause, false; c.sleep(c.stopping, pause) && m.needsProbe(refused); {
		ctx, cancel := c.untilStalled(c.stopping, probeTimeout)
		failure := c.attempt(ctx, proveQuorum)
		cancel()
		if pause, refused = callPauseMax, failure != nil && failure.fault == faultNone; refused {
			pause = max(refusalPause, failure.retryAfter)
		}
	}
}

func (m *monitor) needsProbe(refused bool) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	// A refusal of the credentials begins no outage. It ends none either, because a lone member also refuses.
	if refused && m.outage.Load() == nil {
		m.failing.Store(false)
	}
	m.probing = m.failing.Load()
	return m.probing
}

// proveQuorum lists the members, which is a linearizable read that needs no right.
func proveQuorum(ctx context.Context, cn *conn) error {
	return unary("/quorate.v1.Cluster/MemberList", new(pb.MemberListRequest), new(pb.MemberListResponse))(ctx, cn)
}

// isOutage reports whether err says that the cluster did not serve a call in time.
func isOutage(err error) bool {
	var e *Error
	if !errors.As(err, &e) || e.Kind != Retry && e.Kind != RetrySameID || errors.Is(err, context.Canceled) {
		return false
	}
	switch e.Reason {
	case "", ErrNoQuorum, ErrDeadline, ErrShuttingDown, ErrMemberFailed, ErrOverloaded:
		return true
	}
	return false
}
