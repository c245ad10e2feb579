package quorate

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	pb "quorate.invalid/quorate/internal/quoratev1"
)

// batchMember gives each batch stream to the test, and answers a put outside a batch with the key "alone".
type batchMember struct {
	pb.UnimplementedAdminServer
	pb.UnimplementedKvServer
	pb.UnimplementedBatchServer
	streams chan servedBatch
}

type servedBatch struct {
	pb.Batch_ExecuteServer
	end chan error
}

func (batchMember) Status(context.Context, *pb.StatusRequest) (*pb.StatusResponse, error) {
	return &pb.StatusResponse{ApiLevel: apiLevelMin, Member: new(pb.Member)}, nil
}

func (batchMember) Put(context.Context, *pb.PutRequest) (*pb.PutResponse, error) {
	return &pb.PutResponse{Key: []byte("alone")}, nil
}

func (m batchMember) Execute(stream pb.Batch_ExecuteServer) error {
	served := servedBatch{stream, make(chan error, 1)}
	m.streams <- served
	select {
	case err := <-served.end:
		return err
	case <-stream.Context().Done():
		return nil
	}
}

func startBatchMember(t *testing.T, opts ...ClientOption) (*Client, <-chan servedBatch) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	member, server := batchMember{streams: make(chan servedBatch, 8)}, grpc.NewServer()
	pb.RegisterAdminServer(server, member)
	pb.RegisterKvServer(server, member)
	pb.RegisterBatchServer(server, member)
	go server.Serve(listener)
	t.Cleanup(server.Stop)
	c, err := Connect(t.Context(), append(opts, WithoutEnvironment(), WithEndpoints(listener.Addr().String()), WithTimeout(time.Hour))...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return c, member.streams
}

func (s servedBatch) next(t *testing.T) []*pb.BatchItem {
	t.Helper()
	message, err := s.Recv()
	if err != nil {
		t.Fatal(err)
	}
	return message.Items
}

// echo answers a put with its key.
func (s servedBatch) echo(item *pb.BatchItem) {
	answer := &pb.BatchAnswer_Put{Put: &pb.PutResponse{Key: item.GetPut().Key}}
	_ = s.Send(&pb.BatchResponse{Answers: []*pb.BatchAnswer{{Tag: item.Tag, Answer: answer}}})
}

func (s servedBatch) refuse(item *pb.BatchItem, code codes.Code) {
	answer := &pb.BatchAnswer_Error{Error: &pb.BatchError{Code: int32(code)}}
	_ = s.Send(&pb.BatchResponse{Answers: []*pb.BatchAnswer{{Tag: item.Tag, Answer: answer}}})
}

// putLater reports an error unless the put gets its own key back.
func putLater(ctx context.Context, c *Client, key, value string) <-chan error {
	done := make(chan error, 1)
	go func() {
		result, err := c.Put(ctx, key, value)
		if err == nil && result.Key != key {
			err = fmt.Errorf("the put of %s got the answer for %s", key, result.Key)
		}
		done <- err
	}()
	return done
}

func wantOutcome(t *testing.T, err error, cause error, happened Happened) {
	t.Helper()
	if failure, _ := err.(*Error); !errors.Is(err, cause) || failure != nil && failure.Happened != happened {
		t.Fatalf("got %v, want %v with the outcome %q", err, cause, happened)
	}
}

func TestConcurrentCallsShareAStreamAndGetTheirOwnAnswers(t *testing.T) {
	const calls = 100
	c, streams := startBatchMember(t)
	var callers sync.WaitGroup
	for i := range calls {
		callers.Go(func() {
			if err := <-putLater(t.Context(), c, fmt.Sprint(i), strings.Repeat("v", itemBytesMax/2)); err != nil {
				t.Error(err)
			}
		})
	}
	var items []*pb.BatchItem
	s := <-streams
	for len(items) < calls {
		message := &pb.BatchRequest{Items: s.next(t)}
		if items = append(items, message.Items...); proto.Size(message) > batchBytesMax || message.Items[0].TimeoutMs == 0 {
			t.Error("a message is too large, or an item has no timeout")
		}
	}
	for i := range items {
		s.echo(items[calls-1-i])
	}
	callers.Wait()
}

type inTrace struct{ noTrace }

func (inTrace) Traceparent(context.Context) string { return "parent" }

func TestAWriteSharesNoStreamWithGets(t *testing.T) {
	c, streams := startBatchMember(t)
	ctx, cancel := context.WithCancel(t.Context())
	var reader sync.WaitGroup
	defer reader.Wait()
	defer cancel()
	reader.Go(func() { _, _ = c.Get(ctx, "large") })
	(<-streams).next(t)
	done := putLater(ctx, c, "small", "")
	writes := <-streams
	writes.echo(writes.next(t)[0])
	if err := <-done; err != nil {
		t.Fatal(err)
	}
}

func TestACallInATraceTravelsAlone(t *testing.T) {
	c, _ := startBatchMember(t, WithTracer(inTrace{}))
	wantOutcome(t, <-putLater(t.Context(), c, "alone", ""), nil, "")
}

func TestALargePutTravelsAlone(t *testing.T) {
	c, _ := startBatchMember(t)
	wantOutcome(t, <-putLater(t.Context(), c, "alone", strings.Repeat("v", itemBytesMax)), nil, "")
}

func TestACallerThatGivesUpRetiresTheStreamButFailsNoOtherCall(t *testing.T) {
	c, streams := startBatchMember(t)
	waiting := putLater(t.Context(), c, "waiting", "")
	old := <-streams
	item := old.next(t)[0]
	ctx, cancel := context.WithCancel(t.Context())
	cancelled := putLater(ctx, c, "cancelled", "")
	old.next(t)
	cancel()
	wantOutcome(t, <-cancelled, context.Canceled, HappenedUnknown)

	later := putLater(t.Context(), c, "later", "")
	fresh := <-streams
	fresh.echo(fresh.next(t)[0])
	old.echo(item)
	wantOutcome(t, errors.Join(<-waiting, <-later), nil, "")
	<-old.Context().Done()
}

func TestARefusalThatEndsAnOpenStreamLeavesTheOutcomeUnknown(t *testing.T) {
	c, streams := startBatchMember(t)
	refusal := status.Error(codes.PermissionDenied, "")
	refused := putLater(t.Context(), c, "refused", "")
	(<-streams).end <- refusal
	wantOutcome(t, <-refused, ErrPermissionDenied, HappenedNo)

	unknown := putLater(t.Context(), c, "unknown", "")
	s := <-streams
	first := s.next(t)[0]
	_ = s.SendHeader(nil)
	s.end <- refusal
	s = <-streams
	second := s.next(t)[0]
	if !proto.Equal(first.GetPut(), second.GetPut()) {
		t.Error("the second attempt differs from the first")
	}
	s.refuse(second, codes.PermissionDenied)
	wantOutcome(t, <-unknown, ErrPermissionDenied, HappenedUnknown)
}

func TestOtherOrRefusedCredentialsGetANewStream(t *testing.T) {
	c, streams := startBatchMember(t, WithToken("old"))
	serve := func(done <-chan error, token string) servedBatch {
		t.Helper()
		s := <-streams
		if got := metadata.ValueFromIncomingContext(s.Context(), "authorization")[0]; got != "Bearer "+token {
			t.Errorf("got %q, want the token %q", got, token)
		}
		s.echo(s.next(t)[0])
		wantOutcome(t, <-done, nil, "")
		return s
	}
	old := serve(putLater(t.Context(), c, "a", ""), "old")
	c.login.mu.Lock()
	c.login.secret = "new"
	c.login.mu.Unlock()
	s := serve(putLater(t.Context(), c, "b", ""), "new")
	<-old.Context().Done()

	done := putLater(t.Context(), c, "c", "")
	s.refuse(s.next(t)[0], codes.Unauthenticated)
	serve(done, "new")
}
