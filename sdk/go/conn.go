// One connection to a member: its handshake, and the watchdog that notices a silent member.
//
// A conn never reconnects. The pool replaces it, so every connection has fresh certificates and a checked member.

package quorate

import (
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"

	pb "quorate.invalid/quorate/internal/quoratev1"
)

const (
	// Members below this level ignore fences without an error.
	apiLevelMin    = 1
	answerBytesMax = 64 << 20
	// A member may send this much ahead on a stream. The connection's window is so large that no stream blocks another.
	streamWindowBytes = 2 << 20
	connWindowBytes   = 1 << 30

	// The watchdog counts ticks instead of time, so that a pause of this process counts as one tick.
	tick = 250 * time.Millisecond
	// Without a stream that brings idle messages, a waiting call asks for the member's status after this many ticks.
	probeTicks = 3
	// A member is silent after this many ticks: 2.5 to 2.75 s.
	silentTicks = 11
	// A handshake ends after this time without a byte. The kernel of a paused member still accepts connections.
	handshakeSilence = 2 * time.Second
	// A tick with this many received bytes is not silence: a large message may be arriving on a slow link.
	busyTickBytes = 16 << 10
	// This many bytes in a tick without a whole answer are a part of a large one. That is 32 kbit/s.
	partialTickBytes = 1 << 10
	// An idle message has at most this size with its frame and TLS record. It is no part of an answer.
	idleMessageBytes = 64
)

// errLate is the cause with which a stream is cancelled to move to another member.
var errLate = errors.New("the answer is late")

type conn struct {
	client   *Client
	endpoint *endpoint
	created  time.Time
	ctx      context.Context
	kill     context.CancelCauseFunc
	users    int           // Guarded by the pool.
	login    *pendingLogin // Guarded by the login.

	ready     chan struct{} // Closed when the next six fields are set.
	failure   *Error
	channel   *grpc.ClientConn
	cluster   uint64
	local     netip.Addr // This end of the socket.
	announced string     // The client address of the member, as it says.
	connected atomic.Bool

	received   atomic.Int64 // Bytes since the last tick.
	answered   atomic.Bool  // A whole answer has arrived since the last tick.
	uploads    atomic.Int32 // Large writes in flight. A request for the status would queue behind them.
	quietTicks atomic.Int32
	streams    sync.Map // The set of open *stream.
	reads      batcher
	writes     batcher
}

func newConn(c *Client, e *endpoint) *conn {
	cn := &conn{client: c, endpoint: e, created: time.Now(), ready: make(chan struct{})}
	cn.ctx, cn.kill = context.WithCancelCause(c.alive)
	c.spawn(cn.run)
	return cn
}

func (cn *conn) run() {
	defer cn.kill(nil)
	limit := silentTicks * tick
	if len(cn.client.pool.endpoints) == 1 {
		limit = max(limit, cn.client.timeout)
	}
	ctx, cancel := context.WithTimeout(cn.ctx, limit)
	socket, err := cn.endpoint.book.connect(ctx, cn.client)
	if err == nil {
		err = cn.handshake(ctx, socket)
		if cn.channel != nil {
			defer cn.channel.Close()
		}
		// The socket closes first. A member keeps a waiter's position after a broken connection, but not after a cancel.
		defer socket.Close()
	}
	if err != nil {
		cn.failure = explainHandshake(cn.explain(ctx, err), cn.endpoint.address)
		cn.failure.temporary, cn.failure.fault = true, max(cn.failure.fault, faultBroken)
		cn.client.pool.report(cn, cn.failure)
	}
	cancel()
	cn.received.Store(0) // The certificates are no part of an answer.
	cn.connected.Store(err == nil)
	close(cn.ready)
	if err == nil {
		cn.watchdog()
	}
}

func (cn *conn) handshake(ctx context.Context, socket net.Conn) (err error) {
	security := insecure.NewCredentials()
	if files := cn.client.tls; files != nil {
		if err := files.load(); err != nil {
			cn.client.logger.Warn("quorate: using the last readable certificates", "error", err)
		}
		security = credentials.NewTLS(files.last.Load())
	}
	ctx, abandon := context.WithCancelCause(ctx)
	defer abandon(nil)
	silence := time.AfterFunc(handshakeSilence, func() { abandon(errLate) })
	defer silence.Stop()
	var dialed atomic.Bool
	dialOnce := func(context.Context, string) (net.Conn, error) {
		if dialed.Swap(true) {
			return nil, errors.New("the connection has ended")
		}
		return countingSocket{socket, cn, silence}, nil
	}
	cn.channel, err = grpc.NewClient("passthrough:///"+strings.ReplaceAll(cn.endpoint.address, "%", "%25"),
		grpc.WithContextDialer(dialOnce), grpc.WithTransportCredentials(security), grpc.WithIdleTimeout(0),
		grpc.WithStaticStreamWindowSize(streamWindowBytes), grpc.WithStaticConnWindowSize(connWindowBytes),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(answerBytesMax)), grpc.WithUserAgent("quorate-go/"+Version))
	if err != nil {
		return err
	}
	status, err := cn.status(ctx)
	if err != nil {
		return cn.explain(ctx, err)
	}
	if status.ApiLevel < apiLevelMin {
		return unusable(ErrUnimplemented, "the member at %s has version %s, which ignores fences; upgrade it to 0.3.0 or later",
			cn.endpoint.address, status.Version)
	}
	cn.cluster, cn.announced = status.Header.GetClusterId(), status.Member.GetClientAddress()
	cn.local = socket.LocalAddr().(*net.TCPAddr).AddrPort().Addr()
	return nil
}

// status needs neither credentials nor a quorum.
func (cn *conn) status(ctx context.Context) (*pb.StatusResponse, error) {
	status, err := pb.NewAdminClient(cn.channel).Status(ctx, &pb.StatusRequest{})
	if err == nil {
		cn.client.ids.sawLogIndex(status.Header.GetClusterId(), status.AppliedIndex)
	}
	return status, err
}

// watchdog returns when the connection must close.
func (cn *conn) watchdog() {
	ticker := time.NewTicker(tick)
	defer ticker.Stop()
	for {
		select {
		case <-cn.ctx.Done():
			return
		case <-ticker.C:
		}
		received := cn.received.Swap(0)
		isPartial := !cn.answered.Swap(false) && received >= partialTickBytes
		if isPartial {
			cn.client.noteProgress()
			for each := range cn.streams.Range {
				each.(*stream).quietTicks.Store(0)
			}
		}
		if cn.uploads.Load() > 0 {
			cn.quietTicks.Store(0)
		}
		if isPartial || received >= busyTickBytes || !cn.client.pool.inUse(cn) {
			cn.quietTicks.Store(0)
			continue
		}
		quiet := cn.quietTicks.Add(1)
		if quiet >= silentTicks {
			failure := unanswered(faultBroken, "%s has stopped answering", cn.endpoint.address)
			cn.kill(failure)
			cn.client.pool.report(cn, failure)
			return
		}
		listening := false
		for each := range cn.streams.Range {
			listening = each.(*stream).tick() || listening
		}
		if quiet == probeTicks && !listening || quiet == 2*probeTicks {
			cn.client.spawn(func() {
				if _, err := cn.status(cn.ctx); err == nil || fromStatus(err, "").Reason != "" {
					cn.quietTicks.Store(0)
				}
			})
		}
	}
}

// explain converts the error of a request on this connection. The caller may change the result.
func (cn *conn) explain(ctx context.Context, err error) *Error {
	address := cn.endpoint.address
	if own, ok := err.(*Error); ok {
		return own
	}
	failure := fromStatus(err, address)
	silence, isSilent := context.Cause(cn.ctx).(*Error)
	switch {
	case failure.Reason != "":
		return failure
	case isSilent:
		return silence.withOutcome(HappenedUnknown)
	case ctx.Err() == context.DeadlineExceeded || context.Cause(ctx) == errLate || err == errLate:
		return unanswered(faultSlow, "%s did not answer in time", address)
	case ctx.Err() != nil:
		return unanswered(faultNone, "the request to %s was cancelled", address)
	case err == io.EOF:
		return unanswered(faultBroken, "%s has ended the stream", address)
	}
	return failure
}

type countingSocket struct {
	net.Conn
	owner   *conn
	silence *time.Timer // Ends the handshake.
}

func (s countingSocket) Read(buffer []byte) (int, error) {
	n, err := s.Conn.Read(buffer)
	if s.owner.received.Add(int64(n)); n > 0 && !s.owner.connected.Load() {
		s.silence.Reset(handshakeSilence)
	}
	return n, err
}
