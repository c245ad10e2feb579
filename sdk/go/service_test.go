// These tests are inside the package, because they need expired instances and a clock of their own.

package quorate

import (
	"testing"
	"time"

	pb "quorate.invalid/quorate/internal/quoratev1"
)

func TestExpiredInstancesAreNotPreferred(t *testing.T) {
	s := &Service{ctx: t.Context(), zone: "east", backends: map[string]*backend{}}
	picks := func(want string) {
		t.Helper()
		for range 30 {
			if got, err := s.Pick(); got.ID != want {
				t.Fatalf("got %q and %v, want %s", got.ID, err, want)
			}
		}
	}
	for _, better := range []*pb.Instance{{Id: "expired", Zone: "east", Expired: true}, {Id: "far", Zone: "west"}, {Id: "near", Zone: "east"}} {
		s.apply(&pb.WatchServiceResponse{Protected: true, Changed: []*pb.Instance{better}})
		picks(better.Id)
	}
	s.backends["near"].breaker.rest(time.Now().Add(time.Hour))
	picks("far")
	s.ReportSuccess(Instance{ID: "near"})
	picks("near")
}

func TestBreakerRestsLongerAfterEachTrial(t *testing.T) {
	var b breaker
	now := time.Now()
	for range 10 {
		b.end(now, b.begin(now), succeeded)
		b.end(now, b.begin(now), failed)
	}
	for _, ms := range []time.Duration{500, 1000, 2000, 4000, 8000, 16_000, 30_000, 30_000} {
		if rest := b.until.Sub(now) / time.Millisecond; rest < ms*3/4 || rest > ms*5/4 {
			t.Fatalf("got a rest of %d ms, want about %d", rest, ms)
		}
		now = b.until
		b.end(now, b.begin(now), abandoned)
		if first, second := b.begin(now), b.begin(now); first != trial || second != anyway {
			t.Fatalf("got the roles %d and %d, want one trial", first, second)
		}
		if now = now.Add(30 * time.Second); b.begin(now) != trial {
			t.Fatal("a trial without a result has not expired")
		}
		b.end(now, trial, failed)
	}
}
