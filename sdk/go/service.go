// The live set of a service's instances.

package quorate

import (
	"cmp"
	"context"
	"iter"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"

	pb "quorate.invalid/quorate/internal/quoratev1"
)

const defaultWeight = 100

// Service holds the healthy instances of a service. While the cluster is unreachable, it keeps the last set.
type Service struct {
	client  *Client
	name    string
	tags    []string
	zone    string
	ctx     context.Context
	stop    context.CancelFunc
	started chan *Error

	mu        sync.Mutex
	seen      *pb.Header // Nil until the first set.
	instances map[string]*pb.Instance
	preferred []*pb.Instance // The instances from which Pick chooses.
	weightSum []int          // The running sum of their weights.
	following bool
	failure   *Error
	changed   signal
}

// Service returns the live set of a service, once it is loaded. Close it when it is no longer needed.
func (c *Client) Service(ctx context.Context, name string, opts ...ServiceOption) (*Service, error) {
	s := c.followService(name, collect(opts))
	if err := c.awaitStart(ctx, c.timeout, s.started, s.lastFailure); err != nil {
		s.stop()
		return nil, err
	}
	return s, nil
}

func (c *Client) followService(name string, o *options) *Service {
	s := &Service{client: c, name: name, tags: o.tags, zone: o.zone, started: make(chan *Error, 1)}
	s.instances = map[string]*pb.Instance{}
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
		for {
			var change pb.WatchServiceResponse
			if err := stream.receive(&change); err != nil {
				return err
			}
			if change.Snapshot || change.Header.Revision > in.AfterRevision {
				in.AfterRevision, in.ClusterId = change.Header.Revision, change.Header.ClusterId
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
		s.changed.fire()
		s.mu.Unlock()
		s.client.sleep(s.ctx, pauses.next(failure))
	}
}

func (s *Service) apply(change *pb.WatchServiceResponse) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if change.Snapshot {
		clear(s.instances)
	}
	for _, id := range change.Removed {
		delete(s.instances, id)
	}
	for _, instance := range change.Changed {
		s.instances[instance.Id] = instance
	}
	if !change.Protected {
		maps.DeleteFunc(s.instances, func(_ string, i *pb.Instance) bool { return i.Expired })
	}
	s.preferred = slices.Collect(maps.Values(s.instances))
	isFar := func(i *pb.Instance) bool { return i.Zone != s.zone || i.Expired }
	if near := slices.DeleteFunc(slices.Clone(s.preferred), isFar); s.zone != "" && len(near) > 0 {
		s.preferred = near
	}
	sum := 0
	s.weightSum = s.weightSum[:0]
	for _, instance := range s.preferred {
		sum += cmp.Or(int(instance.Weight), defaultWeight)
		s.weightSum = append(s.weightSum, sum)
	}
	s.seen, s.following, s.failure = change.Header, true, nil
	s.changed.fire()
	offer(s.started, nil)
}

func (s *Service) lastFailure() *Error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.failure
}

// Pick draws an instance at random, by weight. It returns [ErrInstanceNotFound] if the service has none.
func (s *Service) Pick() (Instance, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ctx.Err() != nil {
		return Instance{}, closedError("service")
	}
	if len(s.preferred) == 0 {
		return Instance{}, s.noInstances()
	}
	at, _ := slices.BinarySearch(s.weightSum, 1+rand.IntN(s.weightSum[len(s.weightSum)-1]))
	return instanceOf(s.preferred[at]), nil
}

func (s *Service) noInstances() error {
	if len(s.tags) > 0 {
		return newError(Retry, ErrInstanceNotFound, "the service %s has no healthy instance with the tags %q", s.name, s.tags)
	}
	return newError(Retry, ErrInstanceNotFound, "the service %s has no healthy instance", s.name)
}

// Instances returns the instances of all zones, in the order of their ids.
func (s *Service) Instances() []Instance {
	s.mu.Lock()
	defer s.mu.Unlock()
	instances := make([]Instance, 0, len(s.instances))
	for _, id := range slices.Sorted(maps.Keys(s.instances)) {
		instances = append(instances, instanceOf(s.instances[id]))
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
	return nil
}
