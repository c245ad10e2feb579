// A gRPC stream whose sender never blocks, and whose receiver skips idle messages and notices silence.

package quorate

import (
	"context"
	"io"
	"sync"
	"sync/atomic"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	pb "quorate.invalid/quorate/internal/quoratev1"
)

type response interface{ GetHeader() *pb.Header }

type stream struct {
	conn   *conn
	grpc   grpc.ClientStream
	ctx    context.Context
	cancel context.CancelCauseFunc

	receiving  atomic.Bool // Silence counts only while the owner waits for a message.
	answerDue  atomic.Bool // Idle messages do not break the silence, because the member owes an answer.
	quietTicks atomic.Int32
	accepted   bool // The member has accepted the credentials.
	served     bool

	mu      sync.Mutex
	queue   []any
	sending bool
}

// openStream starts a call of method. The caller must close the stream.
func openStream(ctx context.Context, cn *conn, method string) (*stream, error) {
	s := &stream{conn: cn}
	s.ctx, s.cancel = context.WithCancelCause(metadata.AppendToOutgoingContext(ctx, "quorate-idle-ms", "1000"))
	var err error
	if s.grpc, err = cn.channel.NewStream(s.ctx, &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, method); err != nil {
		s.cancel(nil)
		return nil, err
	}
	cn.streams.Store(s, nil)
	return s, nil
}

// subscribe starts a call that has one request, and is answered at once and then after each change.
func subscribe(ctx context.Context, cn *conn, method string, request any) (*stream, error) {
	s, err := openStream(ctx, cn, method)
	if err != nil {
		return nil, err
	}
	// With io.EOF, the member has ended the stream, and receive returns the reason.
	if err := s.grpc.SendMsg(request); err != nil && err != io.EOF {
		s.close()
		return nil, err
	}
	_ = s.grpc.CloseSend() // It never fails.
	s.answerDue.Store(true)
	return s, nil
}

func (s *stream) close() {
	s.conn.streams.Delete(s)
	s.cancel(nil)
}

// send queues a message. If it cannot be sent, receive returns the error.
func (s *stream) send(message any) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.queue = append(s.queue, message); !s.sending {
		s.sending = true
		s.conn.client.spawn(s.flush)
	}
}

func (s *stream) flush() {
	for {
		s.mu.Lock()
		batch := s.queue
		s.queue, s.sending = nil, len(batch) > 0
		s.mu.Unlock()
		if len(batch) == 0 {
			return
		}
		for _, message := range batch {
			_ = s.grpc.SendMsg(message)
		}
	}
}

// receive fills message with the next one that is not an idle message.
func (s *stream) receive(message response) error {
	s.receiving.Store(true)
	defer s.receiving.Store(false)
	for {
		if err := s.grpc.RecvMsg(message); err != nil {
			return s.explain(err)
		}
		s.accepted = true
		s.conn.quietTicks.Store(0)
		if message.GetHeader() != nil {
			s.conn.answered.Store(true)
			break
		}
		s.conn.received.Add(-idleMessageBytes)
		if !s.answerDue.Load() {
			s.quietTicks.Store(0)
		}
	}
	s.quietTicks.Store(0)
	s.answerDue.Store(false)
	if !s.served {
		s.served = true
		s.conn.client.pool.report(s.conn, nil)
	}
	return nil
}

func (s *stream) explain(err error) error {
	if context.Cause(s.ctx) == errLate {
		return errLate
	}
	if s.accepted && status.Code(err) == codes.Unauthenticated {
		// The credentials were checked when the stream began. A new stream may be accepted.
		failure := fromStatus(err, s.conn.endpoint.address)
		failure.temporary = true
		return failure
	}
	return err
}

// tick is called by the watchdog. It ends a stream that alone is silent, and reports whether the owner is receiving.
func (s *stream) tick() bool {
	if !s.receiving.Load() {
		return false
	}
	if s.quietTicks.Add(1) > silentTicks {
		s.cancel(errLate)
	}
	return true
}
