// The gRPC target quorate:///service.
//
// gRPC closes the resolver of an idle channel, and builds another at the next call. The builder keeps the addresses
// meanwhile. So an idle or closed channel has no stream, and the addresses become garbage with the channel's builder.

package quorate

import (
	"cmp"
	"context"
	"maps"
	"net/url"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc/attributes"
	"google.golang.org/grpc/resolver"

	pb "quorate.invalid/quorate/internal/quoratev1"
	"quorate.invalid/quorate/internal/recent"
)

const (
	// One builder may serve all channels of a program, and cannot tell an idle channel from a closed one.
	idleTargetsMax = 1024
	// After an idle time the last addresses may be wrong, so calls wait this long for the cluster's answer.
	freshSetWait = 500 * time.Millisecond
)

// Resolver lets gRPC call the healthy instances of a service. Those with a ready connection share the calls by weight:
//
//	grpc.NewClient("quorate:///orders?tag=v2", grpc.WithResolvers(q.Resolver()), creds)
//
// The parameter tag may be repeated, and works like [Tags]. With zone, the channel calls only instances of that zone.
// During an outage and after the client is closed, a channel keeps its last instances, also if it was idle.
func (c *Client) Resolver() resolver.Builder {
	return resolverBuilder{c, recent.NewMap[addressWeights](idleTargetsMax)}
}

// addressWeights has the weight of each host:port. Instances at one address add their weights.
type addressWeights map[string]uint64

type resolverBuilder struct {
	client    *Client
	lastKnown *recent.Map[addressWeights] // The addresses of each target whose resolver was closed.
}

func (resolverBuilder) Scheme() string { return "quorate" }

func (b resolverBuilder) Build(target resolver.Target, channel resolver.ClientConn, _ resolver.BuildOptions) (resolver.Resolver, error) {
	name := strings.TrimSuffix(target.Endpoint(), "/")
	query, err := url.ParseQuery(target.URL.RawQuery)
	o := &options{tags: query["tag"], onlyZone: query.Get("zone")}
	query.Del("tag")
	query.Del("zone")
	if err != nil || name == "" || target.URL.Host != "" || len(query) > 0 {
		return nil, invalid("the target %q is malformed; write it as quorate:///service?tag=v2&zone=eu-1", target.URL.String())
	}
	known, _ := b.lastKnown.Load(target.URL.String())
	if b.client.closing.Err() != nil && len(known) == 0 {
		return nil, closedError("client")
	}
	s := b.client.followService(name, o)
	b.client.spawn(func() { feed(channel, s, known) })
	return serviceResolver{s, target.URL.String(), b.lastKnown}, nil
}

// feed gives the channel each set of instances. known has the addresses from before the channel was idle.
func feed(channel resolver.ClientConn, s *Service, known addressWeights) {
	config := channel.ParseServiceConfig(`{"loadBalancingConfig":[{"` + weightedPolicy + `":{}}]}`)
	update := func(addresses addressWeights) {
		state := resolver.State{ServiceConfig: config}
		var shares []share
		for _, address := range slices.Sorted(maps.Keys(addresses)) {
			state.Addresses = append(state.Addresses, resolver.Address{Addr: address})
			shares = append(shares, share{weight: addresses[address], name: "of " + s.name + " at " + address, client: s.client})
		}
		state.Attributes = attributes.New(sharesKey{}, &shares)
		// gRPC refuses only an empty set. Its calls then fail until the next change.
		_ = channel.UpdateState(state)
	}
	if len(known) == 0 {
		// Calls wait for the first set as long as a call of the client would. Then they fail with the cause.
		if err := s.awaitLoad(s.ctx); err != nil {
			channel.ReportError(err)
		}
	} else if !s.loadsSoon() {
		update(known)
	}
	var last *pb.Header
	s.onEachChange(s.ctx, func(seen *pb.Header) bool {
		if seen != last {
			last = seen
			update(s.addresses())
		}
		return true
	})
}

// loadsSoon waits for the first set, but not during an outage.
func (s *Service) loadsSoon() bool {
	if s.client.State() == ClientConnected {
		ctx, cancel := context.WithTimeout(s.ctx, freshSetWait)
		defer cancel()
		s.onEachChange(ctx, func(seen *pb.Header) bool { return seen == nil })
	}
	return s.isLoaded()
}

func (s *Service) isLoaded() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.seen != nil
}

func (s *Service) addresses() addressWeights {
	s.mu.Lock()
	defer s.mu.Unlock()
	addresses := addressWeights{}
	for _, b := range s.backends {
		address := Instance{Address: b.instance.Address, Port: int(b.instance.Port)}.Authority()
		addresses[address] += uint64(cmp.Or(b.instance.Weight, defaultWeight))
	}
	return addresses
}

type serviceResolver struct {
	service   *Service
	target    string
	lastKnown *recent.Map[addressWeights]
}

// ResolveNow has nothing to do, because the cluster sends each change.
func (serviceResolver) ResolveNow(resolver.ResolveNowOptions) {}

func (r serviceResolver) Close() {
	if r.service.stop(); r.service.isLoaded() {
		r.lastKnown.Swap(r.target, r.service.addresses())
	}
}
