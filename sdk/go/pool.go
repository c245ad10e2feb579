// The choice between endpoints. A client stays with one until it fails, and then takes the next that is not resting.

package quorate

import (
	"math/rand/v2"
	"net"
	"sync"
	"time"

	"google.golang.org/grpc/connectivity"
)

const (
	restMin = 200 * time.Millisecond
	restMax = 5 * time.Second
	// A late answer replaces only a connection of this age. Otherwise short deadlines could prevent every handshake.
	reconnectAge = time.Second
)

type endpoint struct {
	address   string
	book      addressBook
	conn      *conn // Nil until a call needs one.
	failures  int
	restUntil time.Time
	unusable  int // The connections in a row that were unusable.
}

type pool struct {
	client    *Client
	endpoints []*endpoint

	mu        sync.Mutex // Also guards the endpoints, and the users of their connections.
	current   int
	calls     int // Those of the present period, for the search for the leader.
	periodEnd time.Time
}

func (p *pool) init(c *Client, addresses []string) {
	p.client, p.current = c, rand.IntN(len(addresses))
	for _, address := range addresses {
		host, port, _ := net.SplitHostPort(address) // The settings have checked it.
		p.endpoints = append(p.endpoints, &endpoint{address: address, book: addressBook{host: host, port: port}})
	}
}

// hasChoice reports whether the client knows of several members.
func (p *pool) hasChoice() bool { return len(p.endpoints) > 1 || p.endpoints[0].book.hasSeveralHosts() }

// take returns the connection to the current endpoint, which may still be connecting. Pass it to give afterwards.
func (p *pool) take() *conn {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.takeAt(p.endpoints[p.current])
}

func (p *pool) takeAt(e *endpoint) *conn {
	// A request on a connection that broke while idle would have an unknown outcome for no reason.
	if cn := e.conn; cn != nil && cn.connected.Load() && cn.channel.GetState() != connectivity.Ready {
		p.retire(cn)
	}
	if e.conn == nil {
		e.conn = newConn(p.client, e)
	}
	e.conn.users++
	return e.conn
}

func (p *pool) give(cn *conn, failure *Error) {
	p.report(cn, failure)
	p.release(cn)
}

// release is give without an outcome.
func (p *pool) release(cn *conn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if cn.users--; cn.users == 0 && cn.endpoint.conn != cn {
		cn.kill(nil)
	}
}

// report notes a success or failure of a connection.
func (p *pool) report(cn *conn, failure *Error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	e := cn.endpoint
	switch {
	case e.conn != cn: // A replaced connection says nothing about the present one.
		return
	case failure == nil:
		e.failures, e.unusable = 0, 0
		return
	case failure.fault == faultNone:
		return
	}
	now := time.Now()
	rest := min(restMin<<min(e.failures, 5), restMax)
	if failure.fault != faultNoQuorum && now.After(e.restUntil) {
		e.failures++
	}
	e.restUntil = now.Add(rest/2 + rand.N(rest/2))
	if e.unusable++; failure.fault != faultUnusable {
		e.unusable = 0
	}
	// A name or a load balancer may lead to several members. A new connection may reach a better one.
	if failure.fault != faultSlow || cn.connected.Load() && now.Sub(cn.created) > reconnectAge {
		p.retire(cn)
	}
	best := p.current
	for step := range p.endpoints {
		next := (p.current + step) % len(p.endpoints)
		if p.endpoints[best].restUntil.After(now) && p.endpoints[next].restUntil.Before(p.endpoints[best].restUntil) {
			best = next
		}
	}
	p.current = best
}

// retire lets the calls and streams of cn go on, but gives it no new ones.
func (p *pool) retire(cn *conn) {
	if cn.endpoint.conn = nil; cn.users == 0 {
		cn.kill(nil)
	}
}

func (p *pool) isRetired(cn *conn) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return cn.endpoint.conn != cn
}

func (p *pool) inUse(cn *conn) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return cn.users > 0
}

// isFinal reports whether a caller should get failure now, instead of waiting for more attempts.
func (p *pool) isFinal(failure *Error) bool {
	if failure.fault != faultUnusable {
		return !failure.temporary
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, e := range p.endpoints {
		if e.unusable < max(e.book.count(), 1) {
			return false
		}
	}
	return true
}
