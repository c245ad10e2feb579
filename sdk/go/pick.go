// The choice of an instance. Pick and the HTTP transport share what they know about failures.

package quorate

import (
	"cmp"
	"math"
	"math/rand/v2"
	"time"

	pb "quorate.invalid/quorate/internal/quoratev1"
)

const defaultWeight = 100

// backend is an instance at one address. The lock of its service guards it.
type backend struct {
	instance *pb.Instance
	breaker  breaker
}

// choice is the instance for one call.
type choice struct {
	Instance
	backend *backend
	role    role
}

// Pick draws an instance at random, by weight. It returns [ErrInstanceNotFound] if the service has none.
// It avoids instances that rest after a failure, then those that have expired, and then those of other zones.
func (s *Service) Pick() (Instance, error) {
	chosen, err := s.choose(nil)
	return chosen.Instance, err
}

func (s *Service) choose(tried map[*backend]bool) (choice, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ctx.Err() != nil {
		return choice{}, closedError("service")
	}
	var chosen *backend
	now, best, weights := time.Now(), math.MaxInt, 0
	for _, b := range s.backends {
		rank := s.rank(b, now)
		if rank > best || tried[b] {
			continue
		}
		if rank < best {
			best, weights = rank, 0
		}
		weight := cmp.Or(int(b.instance.Weight), defaultWeight)
		if weights += weight; rand.IntN(weights) < weight {
			chosen = b
		}
	}
	if chosen == nil {
		return choice{}, s.noInstances()
	}
	return choice{instanceOf(chosen.instance), chosen, chosen.breaker.begin(now)}, nil
}

// rank is lowest for the instances that should get the calls.
func (s *Service) rank(b *backend, now time.Time) int {
	switch {
	case b.breaker.isResting(now):
		return 3
	case b.instance.Expired:
		return 2
	case s.zone != "" && b.instance.Zone != s.zone:
		return 1
	}
	return 0
}

func (s *Service) noInstances() error {
	if len(s.tags) > 0 {
		return newError(Retry, ErrInstanceNotFound, "the service %s has no healthy instance with the tags %q", s.name, s.tags)
	}
	return newError(Retry, ErrInstanceNotFound, "the service %s has no healthy instance", s.name)
}

// settle calls cause only if the breaker opens.
func (s *Service) settle(c choice, v verdict, cause func() string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	wasOpen := c.backend.breaker.isOpen()
	if c.backend.breaker.end(time.Now(), c.role, v); v == succeeded {
		s.budget.earn()
	}
	s.logBreaker(c.backend, wasOpen, cause)
}

// logBreaker runs with the lock, which orders its lines.
func (s *Service) logBreaker(b *backend, wasOpen bool, cause func() string) {
	switch isOpen := b.breaker.isOpen(); {
	case isOpen && !wasOpen:
		logStopped(s.client.logger, s.name+"/"+b.instance.Id+" at "+instanceOf(b.instance).Authority(), cause())
	case wasOpen && !isOpen:
		logResumed(s.client.logger, s.name+"/"+b.instance.Id)
	}
}

func (s *Service) mayRetry() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.budget.spend(time.Now())
}

// ReportFailure lets an instance rest for about 500 ms. [Service.Pick] then returns it once, as a trial. Each failed trial
// doubles the rest, up to 30 s. Report successes too: a trial without a result is repeated only after 30 s.
func (s *Service) ReportFailure(instance Instance) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if b, now := s.backends[instance.ID], time.Now(); b != nil && (b.breaker.onTrial || !b.breaker.isResting(now)) {
		wasOpen := b.breaker.isOpen()
		b.breaker.rest(now)
		s.logBreaker(b, wasOpen, func() string { return "the program has reported a failure" })
	}
}

// ReportSuccess ends the rest of an instance.
func (s *Service) ReportSuccess(instance Instance) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if b := s.backends[instance.ID]; b != nil {
		wasOpen := b.breaker.isOpen()
		b.breaker.end(time.Now(), trial, succeeded)
		s.logBreaker(b, wasOpen, nil) // A success opens no breaker.
	}
}
