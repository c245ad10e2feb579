// The stream on which a configuration reports its verdicts, and gets the candidates of rollouts.
//
// A failure of this stream reaches neither the program, nor the monitor, nor the pool. Only the newest report waits to be sent.

package quorate

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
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
	client   *Client
	identity *pb.ReadRequest                                       // The fields that never change.
	offered  func(id uint64, changes []*pb.Event, until time.Time) // Called for each response.

	verdicts     atomic.Pointer[pb.ReadRequest]
	offers       atomic.Uint64 // Counts the responses with a candidate.
	hasCandidate atomic.Bool   // Also before the verdict.
	changed      chan struct{}
}

func newReader(c *Client, path, name string) (*reader, error) {
	hasDefaultName := name == ""
	if hasDefaultName {
		host, _ := os.Hostname() // Without a host name, the process id remains.
		name = cutText(fmt.Sprintf("%s-%d", host, os.Getpid()), readerNameBytesMax)
	}
	if len(name) > readerNameBytesMax || !utf8.ValidString(name) {
		return nil, invalid("the name of a reader must be UTF-8 of at most %d bytes; choose another", readerNameBytesMax)
	}
	identity := &pb.ReadRequest{
		Path: path, Name: name, HasDefaultName: hasDefaultName, Session: rand.Uint64(),
		Program: cutText(c.program, readerNameBytesMax),
	}
	if len(os.Args) > 0 {
		identity.Executable = cutText(filepath.Base(os.Args[0]), readerNameBytesMax)
	}
	return &reader{client: c, identity: identity, changed: make(chan struct{}, 1)}, nil
}

// cutText returns valid UTF-8, because gRPC sends no other string.
func cutText(text string, bytesMax int) string {
	return strings.ToValidUTF8(text[:min(len(text), bytesMax)], "?")
}

// report does not block.
func (r *reader) report(verdicts *pb.ReadRequest, hasCandidate bool) {
	r.hasCandidate.Store(hasCandidate)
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
		if <-running.Done(); r.hasCandidate.Load() {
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
		c.logger.Debug("quorate: opening a new stream for a reader", "path", r.identity.Path, "error", failure.Message)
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
		if first.CandidateId != 0 {
			r.offers.Add(1)
			offer(r.changed, struct{}{})
		}
		pauses.failures = 0
	}
}

// sendReports leaves the cause of a failure to the receiver.
func (r *reader) sendReports(running context.Context, s *stream) {
	for {
		message := proto.CloneOf(r.identity)
		// The verdicts are read last, so that the final message has a refusal that came just before Close.
		message.Leaving, message.Pulse = running.Err() != nil, 1+r.offers.Load()
		proto.Merge(message, r.verdicts.Load())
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
