// Sends small gets, puts and deletes on two streams for each connection. An item costs both sides less than a gRPC call.
//
// Gets have their own stream, because their answers can be large, and would delay those of writes.
// No call waits to be sent with others: a message has the items that are queued when it is sent.
// A stream keeps its first credentials. It is retired when they change, or when a caller gives up, because the stream
// may be stuck. A retired stream takes no new calls, and ends with its last one.

package quorate

import (
	"context"
	"io"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	pb "quorate.invalid/quorate/internal/quoratev1"
)

// A member accepts items and messages of these sizes with any settings. A refused message would fail all of its calls.
const (
	itemBytesMax  = 8 << 10
	batchBytesMax = 64 << 10
)

// invoke makes one call. A call in a trace travels alone, because an item has no metadata of its own.
func (cn *conn) invoke(ctx context.Context, method string, in, out any) error {
	headers, _ := metadata.FromOutgoingContext(ctx)
	item := batchItem(in)
	if item == nil || len(headers["traceparent"]) > 0 || proto.Size(item) > itemBytesMax {
		return cn.channel.Invoke(ctx, method, in, out, grpc.StaticMethod())
	}
	batcher := &cn.writes
	if item.GetGet() != nil {
		batcher = &cn.reads
	}
	answer, err := batcher.call(ctx, cn, headers, item)
	if err != nil {
		return err
	}
	if !unpackAnswer(answer, out) {
		return unanswered(faultBroken, "%s has sent an answer of the wrong type", cn.endpoint.address)
	}
	return nil
}

// batchItem returns nil for a request that travels alone. A range or transaction can have an answer that delays all others.
func batchItem(in any) *pb.BatchItem {
	switch in := in.(type) {
	case *pb.GetRequest:
		return &pb.BatchItem{Request: &pb.BatchItem_Get{Get: in}}
	case *pb.PutRequest:
		return &pb.BatchItem{Request: &pb.BatchItem_Put{Put: in}}
	case *pb.DeleteRequest:
		return &pb.BatchItem{Request: &pb.BatchItem_Delete{Delete: in}}
	}
	return nil
}

func unpackAnswer(answer *pb.BatchAnswer, out any) (fits bool) {
	var result proto.Message
	switch out.(type) {
	case *pb.GetResponse:
		result = answer.GetGet()
	case *pb.PutResponse:
		result = answer.GetPut()
	default:
		result = answer.GetDelete()
	}
	proto.Merge(out.(proto.Message), result)
	return result.ProtoReflect().IsValid()
}

// batcher has the batch streams for the reads, or for the writes, of one connection.
type batcher struct {
	mu      sync.Mutex   // Also guards the streams.
	current *batchStream // Nil until a call needs one. All other streams are retired.
	lastTag atomic.Uint64
}

type batchStream struct {
	conn    *conn
	headers metadata.MD
	cancel  context.CancelFunc
	queued  chan struct{} // Wakes the sender.

	calls    map[uint64]*batchCall // The unanswered calls, by tag.
	queue    []*batchCall          // The calls that are not sent yet, and some whose callers have given up.
	accepted bool                  // The member has accepted the credentials.
}

type batchCall struct {
	tag     uint64
	encoded []byte        // A BatchRequest with one item. Joined encodings are a BatchRequest with all their items.
	done    chan struct{} // Closed when answer or err is set.
	answer  *pb.BatchAnswer
	err     error
}

func (b *batcher) call(ctx context.Context, cn *conn, headers metadata.MD, item *pb.BatchItem) (*pb.BatchAnswer, error) {
	if deadline, ok := ctx.Deadline(); ok {
		item.TimeoutMs = milliseconds(time.Until(deadline))
	}
	item.Tag = b.lastTag.Add(1)
	// The caller encodes the item, because its next attempt changes the request.
	encoded, err := proto.Marshal(&pb.BatchRequest{Items: []*pb.BatchItem{item}})
	if err != nil {
		return nil, invalid("%v", err)
	}
	call := &batchCall{tag: item.Tag, encoded: encoded, done: make(chan struct{})}
	s := b.enqueue(cn, headers, call)
	select {
	case <-call.done:
		return call.answer, call.err
	case <-ctx.Done():
		b.mu.Lock()
		defer b.mu.Unlock()
		delete(s.calls, call.tag)
		b.retire(s)
		return nil, ctx.Err()
	}
}

func (b *batcher) enqueue(cn *conn, headers metadata.MD, call *batchCall) *batchStream {
	b.mu.Lock()
	defer b.mu.Unlock()
	if s := b.current; s != nil && !slices.Equal(s.headers["authorization"], headers["authorization"]) {
		b.retire(s)
	}
	if b.current == nil {
		ctx, cancel := context.WithCancel(metadata.NewOutgoingContext(cn.ctx, headers))
		s := &batchStream{conn: cn, headers: headers, cancel: cancel, queued: make(chan struct{}, 1), calls: map[uint64]*batchCall{}}
		b.current = s
		cn.client.spawn(func() { b.run(ctx, s) })
	}
	s := b.current
	s.calls[call.tag], s.queue = call, append(s.queue, call)
	offer(s.queued, struct{}{})
	return s
}

// retire runs with the lock. It may be repeated.
func (b *batcher) retire(s *batchStream) {
	if b.current == s {
		b.current = nil
	}
	if len(s.calls) == 0 {
		s.cancel()
	}
}

// run is the life of a stream. Its end fails the unanswered calls.
func (b *batcher) run(ctx context.Context, s *batchStream) {
	wasOpen := false
	stream, err := pb.NewBatchClient(s.conn.channel).Execute(ctx)
	if err == nil {
		s.conn.client.spawn(func() { b.send(ctx, s, stream) })
		headers, _ := stream.Header() // Recv returns the error.
		wasOpen = headers != nil
	}
	for err == nil {
		var message *pb.BatchResponse
		if message, err = stream.Recv(); err == nil {
			b.deliver(s, message.Answers)
		}
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, call := range s.calls {
		call.err = err
		// A refusal that ends an open stream is no answer to its items, which the member may have run.
		if failure := fromStatus(err, s.conn.endpoint.address); wasOpen && err != io.EOF && failure.Reason != "" {
			failure.temporary, failure.decisive = true, false
			call.err = failure.withOutcome(HappenedUnknown)
		}
		close(call.done)
	}
	clear(s.calls)
	b.retire(s)
}

func (b *batcher) send(ctx context.Context, s *batchStream, stream pb.Batch_ExecuteClient) {
	for {
		select {
		case <-s.queued:
		case <-ctx.Done():
			return
		}
		if items := b.dequeue(s); len(items) > 0 {
			message := new(pb.BatchRequest)
			message.ProtoReflect().SetUnknown(items) // Unknown fields are sent as they are.
			_ = stream.Send(message)                 // Recv returns the error.
		}
	}
}

// dequeue returns the encoding of the next message.
func (b *batcher) dequeue(s *batchStream) (items []byte) {
	b.mu.Lock()
	defer b.mu.Unlock()
	taken := 0
	for _, call := range s.queue {
		if len(items)+len(call.encoded) > batchBytesMax {
			offer(s.queued, struct{}{})
			break
		}
		if taken++; s.calls[call.tag] != nil {
			items = append(items, call.encoded...)
		}
	}
	s.queue = slices.Delete(s.queue, 0, taken)
	return items
}

func (b *batcher) deliver(s *batchStream, answers []*pb.BatchAnswer) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, answer := range answers {
		call := s.calls[answer.Tag]
		if call == nil {
			continue
		}
		delete(s.calls, answer.Tag)
		if refusal := answer.GetError(); refusal == nil {
			call.answer, s.accepted = answer, true
		} else {
			failure := fromBatchError(refusal, s.conn.endpoint.address)
			if call.err = failure; failure.Reason == ErrUnauthenticated {
				// The credentials were checked when the stream began. A new stream may be accepted.
				failure.temporary = s.accepted
				b.retire(s)
			}
		}
		close(call.done)
	}
	if b.current != s {
		b.retire(s)
	}
}

func fromBatchError(refusal *pb.BatchError, address string) *Error {
	if refusal.Detail.GetKind() == pb.ErrorDetail_KIND_UNSPECIFIED {
		return fromStatus(status.Error(codes.Code(refusal.Code), refusal.Message), address)
	}
	return fromDetail(refusal.Detail, refusal.Message)
}
