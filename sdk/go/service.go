// The live set of a service's instances.

package quorate

import (
	"cmp"
	"context"
	"iter"
	"maps"
	"slices"
	"sync"

	"google.golang.org/protobuf/proto"

	pb "quorate.invalid/quorate/internal/quoratev1"
)

// Service holds the healthy instances of a service. During an outage or after a refusal, it keeps the last set and
// tries again.
type Service struct {
	client  *Client
	name    string
	tags    []string
	zone    string
	ctx     context.Context
	stop    context.CancelFunc
	started chan *Error
	file    *copyFile

	mu        sync.Mutex
	seen      *pb.Header // Nil until the first set.
	backends  map[string]*backend
	budget    retryBudget
	warned    bool // A refusal was logged since the last answer.
	following bool
	failure   *Error
	changed   signal
}

// Service returns the live set of a service, once it is loaded. Close it when it is no longer needed.
// With [WithCacheDir], it opens from its copy during an outage.
func (c *Client) Service(ctx context.Context, name string, opts ...ServiceOption) (*Service, error) {
	s := c.followService(name, collect(opts))
	if err := s.awaitLoad(ctx); err != nil {
		s.stop()
		return nil, err
	}
	return s, nil
}

// ServiceSummary is an entry of [Client.Services].
type ServiceSummary struct {
	Name      string
	Instances int
	Healthy   int
}

// Services yields all services in the order of their names. It reads pages as needed. An error is the last item.
func (c *Client) Services(ctx context.Context) iter.Seq2[ServiceSummary, error] {
	return func(yield func(ServiceSummary, error) bool) {
		for in := new(pb.ServicesRequest); ; {
			var page pb.ServicesResponse
			if err := c.read(ctx, pb.Discovery_Services_FullMethodName, in, &page); err != nil {
				yield(ServiceSummary{}, err)
				return
			}
			for _, each := range page.Services {
				if !yield(ServiceSummary{each.Name, int(each.Instances), int(each.Healthy)}, nil) {
					return
				}
			}
			if in.Cursor = page.NextCursor; len(in.Cursor) == 0 {
				return
			}
		}
	}
}

func (c *Client) followService(name string, o *options) *Service {
	s := &Service{client: c, name: name, tags: o.tags, zone: o.zone, started: make(chan *Error, 1)}
	s.backends = map[string]*backend{}
	s.file = c.copyFile(s.wire, "service", name, append([]string{o.onlyZone}, slices.Sorted(slices.Values(o.tags))...)...)
	s.ctx, s.stop = context.WithCancel(c.closing)
	c.spawn(func() { s.run(o.onlyZone) })
	return s
}

func (s *Service) run(onlyZone string) {
	pauses := backoff{limit: streamPauseMax}
	in := &pb.WatchServiceRequest{Service: s.name, Tags: s.tags, Zone: onlyZone}
	follow := func(ctx context.Context, cn *conn) error {
		stream, err := subscribe(ctx, cn, pb.Discovery_Watch_FullMethodName, in)
		if err != nil {
			return err
		}
		defer stream.close()
		for isFirst := true; ; isFirst = false {
			var change pb.WatchServiceResponse
			if err := stream.receive(&change); err != nil {
				return err
			}
			if change.Snapshot || change.Header.Revision > in.AfterRevision {
				in.AfterRevision, in.ClusterId = change.Header.Revision, change.Header.ClusterId
			}
			if isFirst { // It follows a read barrier.
				s.client.monitor.sawQuorum()
			}
			pauses.failures = 0
			s.apply(&change)
		}
	}
	for s.ctx.Err() == nil {
		failure := s.client.attempt(s.ctx, follow).withOutcome(HappenedNo)
		if s.ctx.Err() != nil {
			return
		}
		if in.AfterRevision > 0 && (failure.Reason == ErrFutureRevision || failure.Reason == ErrCompacted) {
			in.AfterRevision, failure.temporary = 0, true
		}
		if s.client.pool.isFinal(failure) {
			offer(s.started, failure)
		}
		s.mu.Lock()
		s.following, s.failure = false, failure
		isNews := s.seen != nil && !failure.temporary && !s.warned
		s.warned = s.warned || isNews
		s.changed.fire()
		s.mu.Unlock()
		if isNews {
			s.client.logger.Warn("quorate: the service is stale; trying again", "service", s.name, "error", failure)
		}
		s.client.sleep(s.ctx, pauses.next(failure))
	}
}

func (s *Service) apply(change *pb.WatchServiceResponse) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.merge(change)
	s.following, s.failure, s.warned = true, nil, false
	s.file.touch()
	offer(s.started, nil)
}

func (s *Service) merge(change *pb.WatchServiceResponse) {
	known := s.backends
	if change.Snapshot {
		s.backends = map[string]*backend{}
	}
	for _, id := range change.Removed {
		delete(s.backends, id)
	}
	for _, instance := range change.Changed {
		b := known[instance.Id]
		// The failures of a predecessor say nothing about a new registration.
		if b == nil || b.instance.Address != instance.Address || b.instance.Port != instance.Port || b.instance.Expired && !instance.Expired {
			b = new(backend)
		}
		b.instance, s.backends[instance.Id] = instance, b
	}
	if !change.Protected {
		maps.DeleteFunc(s.backends, func(_ string, b *backend) bool { return b.instance.Expired })
	}
	s.seen = change.Header
	s.changed.fire()
}

// wire returns the form of the set in a copy. Protected keeps the expired instances, if there are any.
func (s *Service) wire() proto.Message {
	s.mu.Lock()
	defer s.mu.Unlock()
	state := &pb.WatchServiceResponse{Header: s.seen, Snapshot: true, Protected: true}
	for _, b := range s.backends {
		state.Changed = append(state.Changed, b.instance)
	}
	return state
}

func (s *Service) awaitLoad(ctx context.Context) error {
	defer s.file.flush()
	return s.client.awaitLoad(ctx, s.started, s.lastFailure, func(cause *Error) bool {
		var copied pb.WatchServiceResponse
		found := s.file.read(&copied)
		s.mu.Lock()
		defer s.mu.Unlock()
		if found && s.seen == nil {
			s.merge(&copied)
			s.failure = cmp.Or(s.failure, cause)
		}
		return s.seen != nil
	})
}

func (s *Service) lastFailure() *Error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.failure
}

// Name returns the name of the service.
func (s *Service) Name() string { return s.name }

// Instances returns the instances of all zones, in the order of their ids.
func (s *Service) Instances() []Instance {
	s.mu.Lock()
	defer s.mu.Unlock()
	instances := make([]Instance, 0, len(s.backends))
	for _, id := range slices.Sorted(maps.Keys(s.backends)) {
		instances = append(instances, instanceOf(s.backends[id].instance))
	}
	return instances
}

// Following reports whether the cluster is sending changes. If not, the set is the last known one.
func (s *Service) Following() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.following && s.ctx.Err() == nil
}

// Err returns why the service is not following the cluster, or nil.
func (s *Service) Err() error {
	if s.ctx.Err() != nil {
		return closedError("service")
	}
	return s.lastFailure().orNil()
}

// Stale is like [Cache.Stale].
func (s *Service) Stale() error { return cmp.Or(s.Err(), s.client.monitor.outage.Load().orNil()) }

// Updates yields the present instances, and then the instances after each change. A slow reader skips to the newest set.
// The loop ends with ctx, or when the service is closed.
func (s *Service) Updates(ctx context.Context) iter.Seq[[]Instance] {
	return func(yield func([]Instance) bool) {
		var last *pb.Header
		s.onEachChange(ctx, func(seen *pb.Header) bool {
			isSame := seen == last
			last = seen
			return isSame || yield(s.Instances())
		})
	}
}

// onEachChange calls f now, and after each change or failure, until f returns false.
func (s *Service) onEachChange(ctx context.Context, f func(seen *pb.Header) bool) {
	for ctx.Err() == nil && s.ctx.Err() == nil {
		s.mu.Lock()
		seen, changed := s.seen, s.changed.wait()
		s.mu.Unlock()
		if !f(seen) {
			return
		}
		select {
		case <-changed:
		case <-ctx.Done():
		case <-s.ctx.Done():
		}
	}
}

// Close stops the updates. The result is always nil.
func (s *Service) Close() error {
	s.stop()
	s.file.flush()
	return nil
}
