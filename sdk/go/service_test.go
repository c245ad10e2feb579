// These tests are inside the package, because they need expired instances and a clock of their own.

package quorate

import (
	"log/slog"
	"testing"
	"time"

	pb "quorate.invalid/quorate/internal/quoratev1"
)

func TestExpiredInstancesAreNotPreferred(t *testing.T) {
	s := &Service{client: &Client{logger: slog.New(slog.DiscardHandler)}, ctx: t.Context(), zone: "east", backends: map[string]*backend{}}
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
