// The description of an instance of a service.

package quorate

import (
	"maps"
	"math"
	"net"
	"slices"
	"strconv"
	"strings"

	pb "quorate.invalid/quorate/internal/quoratev1"
)

// Health says whether an instance should get requests.
type Health string

// The states of health. Callers find the instances that are passing or have a warning.
const (
	Passing  Health = "passing"
	Warning  Health = "warning"  // The instance works, but needs attention.
	Critical Health = "critical" // The instance must get no requests.
)

// Error returns the name of the health, so that a [HealthFunc] can return it.
func (h Health) Error() string { return string(h) }

var healths = map[Health]pb.Health{Passing: pb.Health_PASSING, Warning: pb.Health_WARNING, Critical: pb.Health_CRITICAL}

// Instance is one running program of a service.
type Instance struct {
	Service  string // 1 to 253 lower-case letters, digits, "-", "_" and ".".
	ID       string // Unique within the service.
	Address  string // An IP address or a host name. [Client.Register] finds one if it is empty, "0.0.0.0" or "::".
	Port     int
	Tags     []string
	Metadata map[string]string
	Weight   int    // The share of the load, relative to other instances: 1 to 65 535. 0 means 100.
	Zone     string // See [PreferZone].
	Health   Health // In a registration, it counts as the first [Registration.Report]. Empty means [Passing].

	// Expired is set by the cluster if the lease has ended together with most others of the service. The cluster then
	// suspects its own network, and still lists the instance.
	Expired bool
}

// Authority returns "host:port", with brackets around an IPv6 address.
func (i Instance) Authority() string { return net.JoinHostPort(i.Address, strconv.Itoa(i.Port)) }

func (i Instance) wire() (*pb.Instance, error) {
	health, known := healths[i.Health]
	switch {
	case i.Port < 1 || i.Port > math.MaxUint16:
		return nil, invalid("the port of the instance is %d; it must be 1 to 65535", i.Port)
	case i.Weight < 0 || i.Weight > math.MaxUint16:
		return nil, invalid("the weight of the instance is %d; it must be 1 to 65535, or 0 for the default", i.Weight)
	case !known && i.Health != "":
		return nil, unknownHealth(i.Health)
	}
	if isUnspecified(i.Address) {
		i.Address = ""
	}
	return &pb.Instance{
		Service: i.Service, Id: i.ID, Address: i.Address, Port: uint32(i.Port), Weight: uint32(i.Weight), Zone: i.Zone,
		Tags: slices.Clone(i.Tags), Metadata: maps.Clone(i.Metadata), Health: health,
	}, nil
}

func unknownHealth(health Health) error {
	return invalid("the health %q is unknown; use Passing, Warning or Critical", health)
}

// instanceOf copies the tags and metadata, so that a caller cannot change the shared set.
func instanceOf(i *pb.Instance) Instance {
	return Instance{
		Service: i.Service, ID: i.Id, Address: i.Address, Port: int(i.Port), Weight: int(i.Weight), Zone: i.Zone,
		Tags: slices.Clone(i.Tags), Metadata: maps.Clone(i.Metadata),
		Health: Health(strings.ToLower(i.Health.String())), Expired: i.Expired,
	}
}
