// This test is inside the package, because a member lists expired instances only after a large outage.

package quorate

import (
	"slices"
	"testing"

	pb "quorate.invalid/quorate/internal/quoratev1"
)

func TestExpiredInstancesAreNotPreferred(t *testing.T) {
	s := &Service{zone: "east", instances: map[string]*pb.Instance{}}
	add := func(id, zone string, expired bool) []string {
		instance := &pb.Instance{Id: id, Address: id, Port: 1, Zone: zone, Expired: expired}
		s.apply(&pb.WatchServiceResponse{Protected: true, Changed: []*pb.Instance{instance}})
		return s.preferredAddresses()
	}
	add("expired", "east", true)
	if got := add("far", "west", false); !slices.Equal(got, []string{"expired:1", "far:1"}) {
		t.Errorf("without a live instance in the zone: got %v, want all instances", got)
	}
	if got := add("near", "east", false); !slices.Equal(got, []string{"near:1"}) {
		t.Errorf("with a live instance in the zone: got %v, want only that one", got)
	}
}
