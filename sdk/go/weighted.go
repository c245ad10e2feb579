// The load-balancing policy of the target quorate:///service.
//
// It is gRPC's round_robin with another picker: endpointsharding keeps one connection to each address, also when a weight
// changes. gRPC's own weighted policies need xDS, or load reports from the servers.
//
// Calls wait while one opening connection outweighs all ready ones. Otherwise a canary that connects first would get them all.

package quorate

import (
	"cmp"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/balancer"
	"google.golang.org/grpc/balancer/base"
	"google.golang.org/grpc/balancer/endpointsharding"
	"google.golang.org/grpc/balancer/pickfirst"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/resolver"
)

const (
	weightedPolicy = "quorate_weighted"
	// Calls wait at most this long for an opening connection, because a dead host does not refuse it.
	openingWait = time.Second
)

func init() { balancer.Register(weightedBuilder{}) }

// sharesKey names the resolver's attribute with the shares, a *[]share in the order of the addresses.
// Attributes of single addresses would be lost where gRPC replaces an address with that of a proxy.
type sharesKey struct{}

// shareKey names the attribute of an endpoint with its share.
type shareKey struct{}

type share struct {
	index  int // The position in the resolver's list. endpointsharding reports its children in random order.
	weight uint64
	name   string  // For the log.
	client *Client // Nil with another resolver.
}

type weightedBuilder struct{}

func (weightedBuilder) Name() string { return weightedPolicy }

func (weightedBuilder) Build(channel balancer.ClientConn, opts balancer.BuildOptions) balancer.Balancer {
	weighted := &weightedChannel{ClientConn: channel, connections: resolver.NewEndpointMap[connection]()}
	// Channels that start together must not call the same instance first.
	weighted.position.Store(rand.Uint64())
	child := balancer.Get(pickfirst.Name).Build
	return weightedBalancer{endpointsharding.NewBalancer(weighted, opts, child, endpointsharding.Options{}), weighted}
}

type weightedBalancer struct {
	balancer.Balancer
	channel *weightedChannel
}

func (b weightedBalancer) Close() {
	b.Balancer.Close()
	b.channel.mu.Lock()
	defer b.channel.mu.Unlock()
	b.channel.stopWait()
}

func (b weightedBalancer) UpdateClientConnState(update balancer.ClientConnState) error {
	state := update.ResolverState
	shares, _ := state.Attributes.Value(sharesKey{}).(*[]share)
	state.Endpoints = slices.Clone(state.Endpoints)
	for i, endpoint := range state.Endpoints {
		own := share{weight: 1} // Another resolver gives no weights.
		if shares != nil && len(*shares) == len(state.Endpoints) {
			own = (*shares)[i]
		}
		own.index = i
		state.Endpoints[i].Attributes = endpoint.Attributes.WithValue(shareKey{}, own)
	}
	// As in round_robin, the health checks of a service config can take a connection out.
	return b.Balancer.UpdateClientConnState(balancer.ClientConnState{ResolverState: pickfirst.EnableHealthListener(state)})
}

func shareOf(endpoint resolver.Endpoint) share { return endpoint.Attributes.Value(shareKey{}).(share) }

// connection is what a channel remembers of one endpoint since it was last ready.
type connection struct {
	opening   time.Time // The start of the first attempt.
	hasFailed bool
}

// weightedChannel replaces the picker of endpointsharding while a connection is ready.
type weightedChannel struct {
	balancer.ClientConn
	position atomic.Uint64 // It outlasts the pickers, so an update without a change keeps the order of the calls.

	mu          sync.Mutex // Also orders the updates of the channel.
	connections *resolver.EndpointMap[connection]
	wait        *time.Timer // Nil unless calls wait for an opening connection.
}

func (c *weightedChannel) UpdateState(state balancer.State) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.stopWait()
	children := endpointsharding.ChildStatesFromPicker(state.Picker)
	c.track(children)
	var ready []endpointsharding.ChildState
	var readyWeight uint64
	for _, child := range children {
		if child.State.ConnectivityState == connectivity.Ready {
			ready, readyWeight = append(ready, child), readyWeight+shareOf(child.Endpoint).weight
		}
	}
	if len(ready) > 0 {
		state.Picker = newWeightedPicker(ready, &c.position)
		if left := c.waitLeft(readyWeight, children); left > 0 {
			c.updateAfter(left, state)
			state = balancer.State{ConnectivityState: connectivity.Connecting, Picker: base.NewErrPicker(balancer.ErrNoSubConnAvailable)}
		}
	}
	c.ClientConn.UpdateState(state)
}

// track also forgets the endpoints that have gone.
func (c *weightedChannel) track(children []endpointsharding.ChildState) {
	before := c.connections
	c.connections = resolver.NewEndpointMap[connection]()
	for _, child := range children {
		known, _ := before.Get(child.Endpoint)
		logChange(child, known.hasFailed)
		switch state := child.State.ConnectivityState; {
		case state == connectivity.Ready:
			known = connection{}
		case state == connectivity.TransientFailure:
			known.hasFailed = true
		case known.opening.IsZero(): // An idle connection opens again at once.
			known.opening = time.Now()
		}
		c.connections.Set(child.Endpoint, known)
	}
}

func logChange(child endpointsharding.ChildState, hadFailed bool) {
	switch own, state := shareOf(child.Endpoint), child.State.ConnectivityState; {
	case own.client == nil:
	case state == connectivity.Ready && hadFailed:
		logResumed(own.client.logger, own.name)
	case state == connectivity.TransientFailure && !hadFailed:
		// In this state, the picker only returns the error of the connection.
		_, err := child.State.Picker.Pick(balancer.PickInfo{})
		logStopped(own.client.logger, own.name, own.client.causeOf(nil, err))
	}
}

// waitLeft returns how long an opening connection still counts as heavier than readyWeight.
func (c *weightedChannel) waitLeft(readyWeight uint64, children []endpointsharding.ChildState) (left time.Duration) {
	for _, child := range children {
		known, _ := c.connections.Get(child.Endpoint)
		if !known.hasFailed && !known.opening.IsZero() && shareOf(child.Endpoint).weight > readyWeight {
			left = max(left, openingWait-time.Since(known.opening))
		}
	}
	return left
}

// updateAfter gives the channel state after a wait, unless a newer state comes first.
func (c *weightedChannel) updateAfter(left time.Duration, state balancer.State) {
	var own *time.Timer
	own = time.AfterFunc(left, func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		if c.wait == own {
			c.ClientConn.UpdateState(state)
		}
	})
	c.wait = own
}

func (c *weightedChannel) stopWait() {
	if c.wait != nil {
		c.wait.Stop()
		c.wait = nil
	}
}

// weightedPicker gives each connection a range of slots, as long as its weight in lowest terms. Each call advances by a
// stride that is coprime to the number of slots. So a cycle visits each slot once, and equal weights take turns.
type weightedPicker struct {
	children []balancer.Picker
	ends     []uint64 // The number of slots up to and including each child.
	stride   uint64
	position *atomic.Uint64
}

func newWeightedPicker(ready []endpointsharding.ChildState, position *atomic.Uint64) *weightedPicker {
	slices.SortFunc(ready, func(a, b endpointsharding.ChildState) int {
		return cmp.Compare(shareOf(a.Endpoint).index, shareOf(b.Endpoint).index)
	})
	var unit, slots uint64
	for _, child := range ready {
		unit = gcd(unit, shareOf(child.Endpoint).weight)
	}
	p := &weightedPicker{position: position}
	for _, child := range ready {
		slots += shareOf(child.Endpoint).weight / unit
		p.children = append(p.children, child.State.Picker)
		p.ends = append(p.ends, slots)
	}
	// A stride near the golden ratio spreads the calls of each connection over the cycle.
	p.stride = slots * 618 / 1000
	for gcd(p.stride, slots) != 1 {
		p.stride++
	}
	return p
}

func (p *weightedPicker) Pick(info balancer.PickInfo) (balancer.PickResult, error) {
	slot := p.position.Add(p.stride) % p.ends[len(p.ends)-1]
	i, _ := slices.BinarySearch(p.ends, slot+1)
	return p.children[i].Pick(info)
}

func gcd(a, b uint64) uint64 {
	for b != 0 {
		a, b = b, a%b
	}
	return a
}
