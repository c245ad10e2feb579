// The gRPC target quorate:///service.

package quorate

import (
	"net/url"
	"slices"
	"strings"

	"google.golang.org/grpc/resolver"

	pb "quorate.invalid/quorate/internal/quoratev1"
)

// Resolver lets gRPC call the healthy instances of a service in turn, without regard to their weights:
//
//	grpc.NewClient("quorate:///orders?tag=v2", grpc.WithResolvers(q.Resolver()), creds)
//
// The parameter tag may be repeated, and works like [Tags]. With zone, the channel calls only instances of that zone.
// After the client is closed, a channel keeps its last instances.
func (c *Client) Resolver() resolver.Builder { return resolverBuilder{c} }

type resolverBuilder struct{ client *Client }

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
	if b.client.closing.Err() != nil {
		return nil, closedError("client")
	}
	s := b.client.followService(name, o)
	b.client.spawn(func() { feed(channel, s) })
	return serviceResolver{s}, nil
}

func feed(channel resolver.ClientConn, s *Service) {
	config := channel.ParseServiceConfig(`{"loadBalancingConfig":[{"round_robin":{}}]}`)
	// Calls wait for the first set as long as a call of the client would. Then they fail with the cause.
	if err := s.awaitLoad(s.ctx); err != nil {
		channel.ReportError(err)
	}
	var last *pb.Header
	s.onEachChange(s.ctx, func(seen *pb.Header) bool {
		if seen != last {
			last = seen
			state := resolver.State{ServiceConfig: config}
			for _, address := range s.addresses() {
				state.Addresses = append(state.Addresses, resolver.Address{Addr: address})
			}
			// gRPC refuses only an empty set. Its calls then fail until the next change.
			_ = channel.UpdateState(state)
		}
		return true
	})
}

func (s *Service) addresses() (addresses []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, b := range s.backends {
		addresses = append(addresses, Instance{Address: b.instance.Address, Port: int(b.instance.Port)}.Authority())
	}
	slices.Sort(addresses)
	return slices.Compact(addresses)
}

type serviceResolver struct{ service *Service }

// ResolveNow has nothing to do, because the cluster sends each change.
func (serviceResolver) ResolveNow(resolver.ResolveNowOptions) {}

func (r serviceResolver) Close() { r.service.stop() }
