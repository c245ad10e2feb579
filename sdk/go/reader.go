// The stream on which a configuration reports its verdicts, and gets the candidates of rollouts.
//
// A failure of this stream reaches neither the program, nor the monitor, nor the pool. Only the newest report waits to be sent.

package quorate

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"
	"unicode/utf8"

	"google.golang.org/protobuf/proto"

	pb "quorate.invalid/quorate/internal/quoratev1"
)

const (
	// These are the limits of a member.
	readerNameBytesMax = 128
	faultBytesMax      = 256
	// A member that is too old or refuses the reader is asked again after this time. Only an operator can change its answer.
	refusedReaderPause = 30 * time.Second
	// Close waits at most this long for the member to confirm that a reader with a candidate leaves.
	leaveWait = time.Second
)

type reader struct {
	client     *Client
	path, name string
	session    uint64
	offered    func(id uint64, changes []*pb.Event, until time.Time) // Called for each response.

	verdicts atomic.Pointer[pb.ReadRequest]
	changed  chan struct{}
}

func newReader(c *Client, path, name string) (*reader, error) {
	if name == "" {
		host, _ := os.Hostname() // Without a host name, the process id remains.
		name = cutText(fmt.Sprintf("%s-%d", host, os.Getpid()), readerNameBytesMax)
	}
	if len(name) > readerNameBytesMax || !utf8.ValidString(name) {
		return nil, invalid("the name of a reader must be UTF-8 of at most %d bytes; choose another", readerNameBytesMax)
	}
	return &reader{client: c, path: path, name: name, session: rand.Uint64(), changed: make(chan struct{}, 1)}, nil
}

// cutText returns valid UTF-8, because gRPC sends no other string.
func cutText(text string, bytesMax int) string {
	return strings.ToValidUTF8(text[:min(len(text), bytesMax)], "?")
}

// report does not block.
func (r *reader) report(verdicts *pb.ReadRequest) {
	verdicts.Path, verdicts.Name, verdicts.Session = r.path, r.name, r.session
	r.verdicts.Store(verdicts)
	offer(r.changed, struct{}{})
}

// run keeps a stream open until running ends, and then leaves.
func (r *reader) run(running context.Context) {
	c, pauses := r.client, backoff{limit: streamPauseMax}
	ctx, cancel := context.WithCancel(c.alive)
	defer cancel()
	c.spawn(func() {
		defer cancel()
		if <-running.Done(); r.verdicts.Load().CandidateId != 0 {
			c.sleep(ctx, leaveWait)
		}
	})
	for running.Err() == nil && ctx.Err() == nil {
		cn := c.pool.take()
		failure := c.attemptAt(ctx, cn, func(ctx context.Context, cn *conn) error { return r.serve(ctx, running, cn, &pauses) })
		c.pool.give(cn, &Error{fault: faultNone})
		if running.Err() != nil {
			return
		}
		c.logger.Debug("quorate: opening a new stream for a reader", "path", r.path, "error", failure.Message)
		switch failure.Reason {
		case ErrUnimplemented, ErrPermissionDenied, ErrInvalidArgument:
			c.sleep(running, refusedReaderPause)
		default:
			c.sleep(running, pauses.next(failure))
		}
	}
}

func (r *reader) serve(ctx, running context.Context, cn *conn, pauses *backoff) error {
	s, err := openStream(ctx, cn, pb.Config_Read_FullMethodName)
	if err != nil {
		return err
	}
	var sender sync.WaitGroup
	defer sender.Wait()
	defer s.close()
	s.answerDue.Store(true)
	sender.Go(func() { r.sendReports(running, s) })
	// A stream sends the changes only once. They are needed again if a late response renews an expired candidate.
	for first := new(pb.ReadResponse); ; {
		message := new(pb.ReadResponse)
		if err := s.receive(message); err != nil {
			return err
		}
		if message.CandidateId != first.CandidateId {
			first = message
		}
		valid := time.Duration(min(message.ValidMs, milliseconds(timeoutMax))) * time.Millisecond
		r.offered(first.CandidateId, first.Changes, time.Now().Add(valid))
		pauses.failures = 0
	}
}

// sendReports leaves the cause of a failure to the receiver.
func (r *reader) sendReports(running context.Context, s *stream) {
	for {
		message := proto.CloneOf(r.verdicts.Load())
		message.Leaving = running.Err() != nil
		if s.grpc.SendMsg(message) != nil || message.Leaving {
			return
		}
		select {
		case <-r.changed:
		case <-running.Done():
		case <-s.ctx.Done():
			return
		}
	}
}
