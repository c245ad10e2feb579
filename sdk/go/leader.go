// A busy client moves to the leader, which saves each call two messages between members. Open streams stay where they are.

package quorate

import (
	"context"
	"slices"
	"time"
)

const (
	// A client is busy with this many calls in one period. Others stay spread over the members.
	busyCalls  = 100
	busyPeriod = 10 * time.Second
	// The client does not move to an endpoint that has failed this recently. Its status may pass where calls do not.
	distrustTime = 10 * time.Minute
)

// countCall notes a call that has needed the leader.
func (p *pool) countCall() {
	now := time.Now()
	p.mu.Lock()
	if now.After(p.periodEnd) {
		p.calls, p.periodEnd = 0, now.Add(busyPeriod)
	}
	p.calls++
	isDue := p.calls == busyCalls && len(p.endpoints) > 1
	p.mu.Unlock()
	if isDue {
		p.client.spawn(p.seekLeader)
	}
}

func (p *pool) seekLeader() {
	home := p.take()
	defer p.release(home)
	member, leader := p.ask(home)
	if leader == 0 || leader == member {
		return
	}
	for _, e := range p.endpoints {
		if cn := p.takeCandidate(home, e); cn != nil {
			member, _ = p.ask(cn)
			p.settle(home, cn, member == leader)
			p.release(cn)
		}
	}
}

// ask returns the ids of a connection's member and of its leader. They are 0 without an answer.
func (p *pool) ask(cn *conn) (member, leader uint64) {
	<-cn.ready
	if cn.failure != nil {
		return 0, 0
	}
	ctx, cancel := context.WithTimeout(cn.ctx, handshakeSilence)
	defer cancel()
	status, _ := cn.status(ctx)
	return status.GetHeader().GetMemberId(), status.GetLeaderId()
}

// takeCandidate returns nil if the client has left home, or must not move to e.
func (p *pool) takeCandidate(home *conn, e *endpoint) *conn {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.endpoints[p.current].conn != home || e == home.endpoint || time.Since(e.restUntil) < distrustTime {
		return nil
	}
	return p.takeAt(e)
}

// settle keeps one of the two connections, unless a failure has moved the client meanwhile.
func (p *pool) settle(home, candidate *conn, isLeader bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case p.endpoints[p.current].conn != home || candidate.endpoint.conn != candidate:
	case isLeader:
		p.current = slices.Index(p.endpoints, candidate.endpoint)
		p.retire(home)
	default:
		p.retire(candidate)
	}
}
