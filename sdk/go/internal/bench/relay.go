// A gRPC proxy that counts streams, so that the benchmark does not rely on the library's own account.

package main

import (
	"io"
	"net"
	"sync/atomic"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/types/known/emptypb"

	pb "quorate.invalid/quorate/internal/quoratev1"
)

type relay struct {
	member           *grpc.ClientConn
	server           *grpc.Server
	address          string
	keepAliveStreams atomic.Int64
}

func startRelay(member *grpc.ClientConn) (*relay, error) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	r := &relay{member: member, address: listener.Addr().String()}
	r.server = grpc.NewServer(grpc.UnknownServiceHandler(r.forward))
	go r.server.Serve(listener)
	return r, nil
}

func (r *relay) forward(_ any, caller grpc.ServerStream) error {
	method, _ := grpc.MethodFromServerStream(caller)
	if method == pb.Lease_KeepAlive_FullMethodName {
		r.keepAliveStreams.Add(1)
	}
	headers, _ := metadata.FromIncomingContext(caller.Context())
	ctx := metadata.NewOutgoingContext(caller.Context(), headers)
	member, err := r.member.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, method)
	if err != nil {
		return err
	}
	go func() {
		if copyMessages(member.SendMsg, caller.RecvMsg) == io.EOF {
			_ = member.CloseSend() // It never fails.
		}
	}()
	if err := copyMessages(caller.SendMsg, member.RecvMsg); err != io.EOF {
		return err
	}
	return nil
}

func copyMessages(send, receive func(any) error) error {
	for {
		var message emptypb.Empty // It keeps all fields as unknown ones.
		if err := receive(&message); err != nil {
			return err
		}
		if err := send(&message); err != nil {
			return err
		}
	}
}
