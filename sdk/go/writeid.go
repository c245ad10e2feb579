// Write ids, with which the cluster applies a repeated write only once.

package quorate

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"runtime"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	pb "quorate.invalid/quorate/internal/quoratev1"
)

// The cluster remembers ids for a limited part of its log, so a new id needs a log index that is at most this old.
const logIndexAgeMax = 10 * time.Second

// A larger write needs over a second on a link of 2 Mbit/s.
const smallWriteBytesMax = 256 << 10

// WriteID names one write of one client. See [Repeat].
type WriteID struct {
	owner    *writeIDs
	sequence uint64
	// The log index from before the first attempt. With a newer one, the cluster could apply a forgotten write twice.
	seenLogIndex uint64
}

// String returns the id for logs.
func (id *WriteID) String() string { return fmt.Sprintf("%016x/%d", id.owner.client, id.sequence) }

type writeIDs struct {
	client     uint64
	refreshing chan struct{} // A semaphore, so that concurrent writes share one request for the log index.

	mu             sync.Mutex
	last, lowest   uint64
	unacknowledged map[uint64]bool
	cluster        uint64
	logIndex       uint64
	seenAt         time.Time
}

func newWriteIDs() *writeIDs {
	return &writeIDs{client: randomID(), refreshing: make(chan struct{}, 1), lowest: 1, unacknowledged: map[uint64]bool{}}
}

// randomID is positive, also as an int64.
func randomID() uint64 { return 1 + rand.Uint64N(math.MaxInt64) }

func (w *writeIDs) sawLogIndex(cluster, index uint64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if cluster != w.cluster || index > w.logIndex {
		w.cluster, w.logIndex = cluster, index
	}
	w.seenAt = time.Now()
}

// lastCluster returns the id of the cluster that has answered last, or 0. Each handshake tells it, also without a quorum.
func (w *writeIDs) lastCluster() uint64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.cluster
}

func (w *writeIDs) isStale() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return elapsed(w.seenAt) > logIndexAgeMax
}

func (w *writeIDs) refresh(ctx context.Context, cn *conn) error {
	select {
	case w.refreshing <- struct{}{}:
		defer func() { <-w.refreshing }()
	case <-ctx.Done():
		return ctx.Err()
	}
	if !w.isStale() {
		return nil
	}
	_, err := cn.status(ctx)
	return err
}

func (w *writeIDs) next() *WriteID {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.last++
	w.unacknowledged[w.last] = true
	return &WriteID{owner: w, sequence: w.last, seenLogIndex: w.logIndex}
}

func (w *writeIDs) wire(id *WriteID) *pb.WriteId {
	w.mu.Lock()
	defer w.mu.Unlock()
	lowest := min(w.lowest, id.sequence)
	return &pb.WriteId{ClientId: w.client, Sequence: id.sequence, LowestUnacknowledged: lowest, SeenLogIndex: id.seenLogIndex}
}

// acknowledge lets the cluster forget a write.
func (w *writeIDs) acknowledge(sequence uint64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.unacknowledged, sequence)
	for w.lowest <= w.last && !w.unacknowledged[w.lowest] {
		w.lowest++
	}
}

// restart forgets a log index that the cluster has shown to be wrong.
func (w *writeIDs) restart() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.logIndex, w.seenAt = 0, time.Time{}
}

type writeResponse interface {
	response
	GetLogIndex() uint64
}

// write runs a call with a write id. slot is the field of in for the id. repeated is the id of an earlier call, or nil.
func (c *Client) write(ctx context.Context, repeated *WriteID, method string, in proto.Message, slot **pb.WriteId, out writeResponse) *Error {
	if repeated != nil && repeated.owner != c.ids {
		return invalid("the write id belongs to another client; use the client that it came from")
	}
	id, send := repeated, unary(method, in, out)
	kind := writesWithID
	if proto.Size(in) > smallWriteBytesMax {
		kind = writesLarge
	}
	failure := c.call(ctx, kind, func(ctx context.Context, cn *conn) error {
		if id == nil {
			if c.ids.isStale() {
				if err := c.ids.refresh(ctx, cn); err != nil {
					return cn.explain(ctx, err).withOutcome(HappenedNo)
				}
			}
			id = c.ids.next()
		}
		*slot = c.ids.wire(id)
		if kind == writesLarge {
			cn.uploads.Add(1)
			defer cn.uploads.Add(-1)
		}
		return send(ctx, cn)
	})
	if id == nil {
		return failure
	}
	if failure == nil {
		// A transaction that only reads has no log index. A lower index than before shows that the log was replaced.
		if index := out.GetLogIndex(); index > 0 {
			if index < id.seenLogIndex {
				c.ids.restart()
			}
			c.ids.sawLogIndex(out.GetHeader().GetClusterId(), index)
		}
		c.ids.acknowledge(id.sequence)
		return nil
	}
	if failure.Reason == ErrRequestExpired {
		c.ids.restart()
	}
	if repeated != nil && !failure.decisive && failure.Happened == HappenedNo {
		failure = failure.withOutcome(HappenedUnknown)
	}
	if failure.Happened == HappenedNo && failure.Kind != Retry {
		c.ids.acknowledge(id.sequence)
		return failure
	}
	if failure.WriteID = id; repeated == nil {
		// The cluster must remember the write for as long as the caller can repeat it.
		runtime.AddCleanup(id, c.ids.acknowledge, id.sequence)
	}
	return failure
}
