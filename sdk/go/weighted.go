// The load-balancing policy of the target quorate:///service.
//
// It is gRPC's round_robin with another picker: endpointsharding keeps one connection to each address, also when a weight
// changes. gRPC's own weighted policies need xDS, or load reports from the servers.

package quorate

import (
	"cmp"
	"math/rand/v2"
	"slices"
	"sync/atomic"

	"google.golang.org/grpc/balancer"
	"google.golang.org/grpc/balancer/endpointsharding"
	"google.golang.org/grpc/balancer/pickfirst"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/resolver"
)

const weightedPolicy = "quorate_weighted"

func init() { balancer.Register(weightedBuilder{}) }

// weightsKey names the resolver's attribute with the weights, a *[]uint64 in the order of the addresses.
// Attributes of single addresses would be lost where gRPC replaces an address with that of a proxy.
type weightsKey struct{}

// shareKey names the attribute of an endpoint with its share.
type shareKey struct{}

type share struct {
	index  int // The position in the resolver's list. endpointsharding reports its children in random order.
	weight uint64
}

type weightedBuilder struct{}

func (weightedBuilder) Name() string { return weightedPolicy }

func (weightedBuilder) Build(channel balancer.ClientConn, opts balancer.BuildOptions) balancer.Balancer {
	weighted := &weightedChannel{ClientConn: channel}
	// Channels that start together must not call the same instance first.
	weighted.position.Store(rand.Uint64())
	child := balancer.Get(pickfirst.Name).Build
	return weightedBalancer{endpointsharding.NewBalancer(weighted, opts, child, endpointsharding.Options{})}
}

type weightedBalancer struct{ balancer.Balancer }

func (b weightedBalancer) UpdateClientConnState(update balancer.ClientConnState) error {
	state := update.ResolverState
	weights, _ := state.Attributes.Value(weightsKey{}).(*[]uint64)
	state.Endpoints = slices.Clone(state.Endpoints)
	for i, endpoint := range state.Endpoints {
		own := share{index: i, weight: 1} // Another resolver gives no weights.
		if weights != nil && len(*weights) == len(state.Endpoints) {
			own.weight = (*weights)[i]
		}
		state.Endpoints[i].Attributes = endpoint.Attributes.WithValue(shareKey{}, own)
	}
	// As in round_robin, the health checks of a service config can take a connection out.
	return b.Balancer.UpdateClientConnState(balancer.ClientConnState{ResolverState: pickfirst.EnableHealthListener(state)})
}

func shareOf(endpoint resolver.Endpoint) share { return endpoint.Attributes.Value(shareKey{}).(share) }

// weightedChannel replaces the picker of endpointsharding while a connection is ready.
type weightedChannel struct {
	balancer.ClientConn
	position atomic.Uint64 // It outlasts the pickers, so an update without a change keeps the order of the calls.
}

func (c *weightedChannel) UpdateState(state balancer.State) {
	var ready []endpointsharding.ChildState
	for _, child := range endpointsharding.ChildStatesFromPicker(state.Picker) {
		if child.State.ConnectivityState == connectivity.Ready {
			ready = append(ready, child)
		}
	}
	if len(ready) > 0 {
		state.Picker = newWeightedPicker(ready, &c.position)
	}
	c.ClientConn.UpdateState(state)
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
