// The README's examples of a server. A test compares them with the README.

package quorate_test

import (
	"context"
	"net"

	"google.golang.org/grpc"
	"google.golang.org/grpc/health"
	"google.golang.org/grpc/health/grpc_health_v1"

	"quorate.invalid/quorate"
)

// serve offers the server to callers while its health service says SERVING, until ctx ends.
func serve(ctx context.Context, q *quorate.Client, id string, server *grpc.Server, status *health.Server, listener net.Listener) error {
	go server.Serve(listener)
	defer server.GracefulStop()
	instance := quorate.Instance{Service: "stock", ID: id, Port: listener.Addr().(*net.TCPAddr).Port}
	me, err := q.Register(ctx, instance, quorate.HealthFunc(func(ctx context.Context) error {
		answer, err := status.Check(ctx, &grpc_health_v1.HealthCheckRequest{})
		if err == nil && answer.Status != grpc_health_v1.HealthCheckResponse_SERVING {
			return quorate.Critical
		}
		return err
	}))
	if err != nil {
		return err
	}
	<-ctx.Done()
	return me.Close() // Removes the instance, and waits 1 s. Only then does the server stop.
}
