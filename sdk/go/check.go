// The health checks that members run for an instance.

package quorate

import (
	"math"
	"time"

	pb "quorate.invalid/quorate/internal/quoratev1"
)

// Check is a health check that the cluster runs. Set one of HTTP, TCP, GRPC and TTL. Other fields are optional.
type Check struct {
	HTTP string        // A URL to GET. The status 2xx is passing, 429 is a warning, and all others are critical.
	TCP  string        // A "host:port" to connect to.
	GRPC string        // A "host:port" or "host:port/service" with grpc.health.v1.
	TTL  time.Duration // The program must call [Registration.Report] at least this often.

	Interval    time.Duration // 1 s to a day. The default is 10 s.
	Timeout     time.Duration // The default is 5 s, or the interval if that is shorter.
	Passes      int           // The successes in a row that make the check passing. The default is 1.
	Failures    int           // The failures in a row that make the check critical. The default is 3.
	RemoveAfter time.Duration // The cluster removes an instance that was critical for this time. The default is never.

	ID, Name, Notes string // For operators.

	TLSSkipVerify bool   // A check with TLS accepts any certificate.
	TLSServerName string // The name in the certificate. The default is the host of the check.
	GRPCTLS       bool   // A gRPC check uses TLS.
}

// Checks lets the cluster check the instance. The instance is critical until they pass, unless it registers with a health.
// A [HealthFunc] that has only passed does not count as one.
func Checks(checks ...Check) RegisterOption {
	return option(func(o *options) {
		for _, check := range checks {
			o.checks = append(o.checks, check.wire(o))
		}
	})
}

// wire leaves the limits of the numbers to the member.
func (c Check) wire(o *options) *pb.HealthCheck {
	ms := func(d time.Duration) uint64 {
		o.require(d == 0 || d >= time.Millisecond, "a check has the time "+d.String()+"; give a duration such as 10*time.Second")
		return uint64(d.Milliseconds())
	}
	o.require(min(c.Passes, c.Failures) >= 0 && max(c.Passes, c.Failures) <= math.MaxInt32, "a check has 1 to 100 passes and failures")
	wire := &pb.HealthCheck{
		IntervalMs: ms(c.Interval), TimeoutMs: ms(c.Timeout), RemoveAfterMs: ms(c.RemoveAfter),
		Passes: uint32(c.Passes), Failures: uint32(c.Failures), Id: c.ID, Name: c.Name, Notes: c.Notes,
		TlsSkipVerify: c.TLSSkipVerify, TlsServerName: c.TLSServerName, GrpcTls: c.GRPCTLS,
	}
	kinds := 0
	if c.HTTP != "" {
		wire.Kind, kinds = &pb.HealthCheck_Http{Http: c.HTTP}, kinds+1
	}
	if c.TCP != "" {
		wire.Kind, kinds = &pb.HealthCheck_Tcp{Tcp: c.TCP}, kinds+1
	}
	if c.GRPC != "" {
		wire.Kind, kinds = &pb.HealthCheck_Grpc{Grpc: c.GRPC}, kinds+1
	}
	if c.TTL != 0 {
		wire.Kind, kinds = &pb.HealthCheck_TtlMs{TtlMs: ms(c.TTL)}, kinds+1
	}
	o.require(kinds == 1, "a check needs exactly one of HTTP, TCP, GRPC and TTL")
	return wire
}

func isTTLCheck(check *pb.HealthCheck) bool { return check.GetTtlMs() != 0 }
