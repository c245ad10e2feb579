// Runs all watches of a client on shared streams, and resumes them at another member.
//
// A subscription gets only whole transactions and whole snapshots, each once and in order.

package quorate

import (
	"cmp"
	"context"
	"slices"
	"sync"

	pb "quorate.invalid/quorate/internal/quoratev1"
)

const (
	// A member allows 10 000 watches on a stream. Cancelled ones may count for a moment longer.
	watchesPerStream = 9000
	// Progress marks move an idle watch past compactions.
	progressIntervalMs = 5000
)

// update is one transaction, one snapshot, or without either a progress mark.
type update struct {
	revision int64
	snapshot bool
	events   []*pb.Event
}

// subscription is one watch. The hub's lock guards it, and is held during its callbacks, so they must not block.
type subscription struct {
	key        string
	scope      pb.WatchCreate_Scope
	snapshot   bool
	configOnly bool
	progressMs uint64
	start      func()                   // Optional. Called whenever a member has accepted the watch.
	deliver    func(update) (more bool) // False removes the subscription. It can be added again.
	end        func(*Error)
	survives   func(*Error) bool // Optional. Called when the stream fails. True keeps the subscription, even after a refusal.
	caughtUp   func()            // Optional. Called at each progress mark. A resumed watch asks for one.
	wasRefused bool              // The subscription needs a new stream, because a stream keeps its first credentials.

	cluster uint64
	next    int64 // The first revision that was not delivered. 0 until it is known.
	seen    int64 // The highest revision that a member of the cluster has shown.

	group      *watchGroup
	id         uint64
	fragments  []*pb.Event
	snapshotAt *pb.Header // Set while the fragments are those of a snapshot.
}

// watchGroup is a set of subscriptions that share a stream. It ends with the last of them.
type watchGroup struct {
	cancel    context.CancelFunc
	subs      map[uint64]*subscription
	stream    *stream         // Nil between attempts.
	starting  map[uint64]bool // The watches that the member has not answered yet.
	failure   *Error
	needsMark bool // Ask for a progress mark once all watches have started.
}

type watchHub struct {
	client *Client

	mu     sync.Mutex
	groups []*watchGroup
	lastID uint64
}

func (h *watchHub) add(sub *subscription) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.attach(sub)
}

func (h *watchHub) attach(sub *subscription) {
	at := slices.IndexFunc(h.groups, func(g *watchGroup) bool {
		// A member that the client has left may not have its last writes yet, and would deliver them as changes.
		isUsable := g.stream == nil || !sub.wasRefused && !h.client.pool.isRetired(g.stream.conn)
		return len(g.subs) < watchesPerStream && isUsable
	})
	if at < 0 {
		ctx, cancel := context.WithCancel(h.client.closing)
		g := &watchGroup{cancel: cancel, subs: map[uint64]*subscription{}}
		at, h.groups = len(h.groups), append(h.groups, g)
		h.client.spawn(func() { h.run(ctx, g) })
	}
	h.lastID++
	sub.group, sub.id = h.groups[at], h.lastID
	sub.group.subs[sub.id] = sub
	if sub.group.stream != nil {
		sub.create()
	}
}

func (h *watchHub) remove(sub *subscription) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.detach(sub)
}

func (h *watchHub) detach(sub *subscription) {
	g := sub.group
	if g == nil {
		return
	}
	sub.group, sub.fragments = nil, nil
	delete(g.subs, sub.id)
	delete(g.starting, sub.id)
	if len(g.subs) == 0 {
		g.cancel()
		h.groups = slices.DeleteFunc(h.groups, func(each *watchGroup) bool { return each == g })
	} else if g.stream != nil {
		g.stream.answerDue.Store(len(g.starting) > 0)
		g.stream.send(&pb.WatchRequest{Request: &pb.WatchRequest_Cancel{Cancel: &pb.WatchCancel{WatchId: sub.id}}})
	}
}

// requestProgress asks for a progress mark now.
func (h *watchHub) requestProgress(sub *subscription) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if g := sub.group; g != nil && g.stream != nil {
		g.requestProgress()
	}
}

func (g *watchGroup) requestProgress() {
	g.stream.send(&pb.WatchRequest{Request: &pb.WatchRequest_Progress{Progress: &pb.WatchProgress{}}})
}

// start adds sub, and waits for a value in started. restore is that of awaitLoad.
func (h *watchHub) start(ctx context.Context, sub *subscription, started <-chan *Error, restore func(*Error) bool) error {
	h.add(sub)
	err := h.client.awaitLoad(ctx, started, func() *Error {
		h.mu.Lock()
		defer h.mu.Unlock()
		if sub.group == nil {
			return nil
		}
		return sub.group.failure
	}, restore)
	if err != nil {
		h.remove(sub)
	}
	return err
}

func (sub *subscription) create() {
	sub.fragments, sub.snapshotAt = nil, nil
	g := sub.group
	g.starting[sub.id] = true
	g.needsMark = g.needsMark || sub.caughtUp != nil && sub.next > 0
	g.stream.answerDue.Store(true)
	g.stream.send(&pb.WatchRequest{Request: &pb.WatchRequest_Create{Create: &pb.WatchCreate{
		WatchId: sub.id, Key: []byte(sub.key), Scope: sub.scope, Snapshot: sub.snapshot, ConfigurationOnly: sub.configOnly,
		ProgressIntervalMs: sub.progressMs, StartRevision: sub.next, MinRevision: sub.seen, ClusterId: sub.cluster,
	}}})
}

func (h *watchHub) run(ctx context.Context, g *watchGroup) {
	c, pauses := h.client, backoff{limit: streamPauseMax}
	for {
		failure := c.attempt(ctx, func(ctx context.Context, cn *conn) error { return h.serve(ctx, cn, g, &pauses) })
		if c.closing.Err() != nil {
			failure = closedError("client")
		}
		isFinal := c.pool.isFinal(failure)

		h.mu.Lock()
		g.stream, g.failure = nil, failure
		for _, sub := range g.subs {
			if sub.survives != nil && sub.survives(failure.withOutcome(HappenedNo)) {
				continue
			}
			// A watch that has run before waits for new certificates, or for an upgrade of the members.
			if !failure.temporary || isFinal && sub.cluster == 0 {
				h.detach(sub)
				sub.end(failure.withOutcome(HappenedNo))
			}
		}
		isEmpty := len(g.subs) == 0
		h.mu.Unlock()
		if isEmpty {
			return
		}
		c.logger.Debug("quorate: opening a new stream for watches", "error", failure.Message)
		c.sleep(ctx, pauses.next(failure))
	}
}

func (h *watchHub) serve(ctx context.Context, cn *conn, g *watchGroup, pauses *backoff) error {
	s, err := openStream(ctx, cn, pb.Watch_Watch_FullMethodName)
	if err != nil {
		return err
	}
	defer s.close()
	h.mu.Lock()
	g.stream, g.starting = s, map[uint64]bool{}
	for _, sub := range g.subs {
		sub.create()
	}
	h.mu.Unlock()
	for {
		var message pb.WatchResponse
		if err := s.receive(&message); err != nil {
			return err
		}
		// A snapshot is linearizable. A member without a quorum can send all other messages.
		if message.Snapshot {
			h.client.monitor.sawQuorum()
		}
		if message.Fragment {
			h.client.noteProgress()
		}
		if failure := h.dispatch(g, &message); failure != nil {
			return failure
		}
		pauses.failures = 0
	}
}

// dispatch returns an error if the stream must move.
func (h *watchHub) dispatch(g *watchGroup, message *pb.WatchResponse) *Error {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(g.starting, message.WatchId)
	g.stream.answerDue.Store(len(g.starting) > 0)
	if g.needsMark && len(g.starting) == 0 {
		g.needsMark = false
		g.requestProgress()
	}
	sub := g.subs[message.WatchId]
	if sub == nil {
		return nil
	}
	if (message.End == nil || len(message.Events) > 0) && !sub.take(message) {
		h.detach(sub)
		return nil
	}
	if message.End == nil {
		return nil
	}
	failure := watchEnded(message.End)
	if failure.temporary {
		return failure
	}
	h.detach(sub)
	sub.end(failure)
	return nil
}

// take joins fragments, and delivers what is whole. It returns false if the subscriber wants no more.
func (sub *subscription) take(message *pb.WatchResponse) bool {
	header := message.Header
	if message.Created && !sub.snapshot {
		sub.cluster = cmp.Or(sub.cluster, header.ClusterId)
		sub.next = cmp.Or(sub.next, header.Revision+1)
	}
	if message.Created && sub.start != nil {
		sub.start()
	}
	if header.ClusterId == sub.cluster {
		sub.seen = max(sub.seen, header.Revision)
	}
	if message.Snapshot {
		sub.fragments, sub.snapshotAt = nil, header
	}
	sub.fragments = append(sub.fragments, message.Events...)
	if at := sub.snapshotAt; at != nil {
		if message.Fragment {
			return true
		}
		state := update{revision: at.Revision, snapshot: true, events: sub.fragments}
		sub.cluster, sub.seen, sub.next, sub.fragments, sub.snapshotAt = at.ClusterId, at.Revision, at.Revision+1, nil, nil
		return sub.deliver(state)
	}
	for len(sub.fragments) > 0 {
		revision := sub.fragments[0].Kv.GetModRevision()
		n := slices.IndexFunc(sub.fragments, func(e *pb.Event) bool { return e.Kv.GetModRevision() != revision })
		if n < 0 && message.Fragment {
			return true
		} else if n < 0 {
			n = len(sub.fragments)
		}
		whole := update{revision: revision, events: sub.fragments[:n]}
		sub.fragments, sub.next, sub.seen = sub.fragments[n:], revision+1, max(sub.seen, revision)
		if !sub.deliver(whole) {
			return false
		}
	}
	sub.fragments = nil
	if message.ProgressRevision > 0 && sub.caughtUp != nil && header.ClusterId == sub.cluster {
		sub.caughtUp()
	}
	if mark := message.ProgressRevision; sub.next > 0 && mark >= sub.next && header.ClusterId == sub.cluster {
		sub.next, sub.seen = mark+1, max(sub.seen, mark)
		return sub.deliver(update{revision: mark})
	}
	return true
}

func watchEnded(end *pb.WatchEnd) *Error {
	failure := newError(FixRequest, ErrNoQuorum, "the watch has ended: %s", cmp.Or(end.Message, end.Reason.String()))
	switch end.Reason {
	case pb.WatchEnd_COMPACTED, pb.WatchEnd_OTHER_CLUSTER:
		failure.Reason, failure.CompactRevision = ErrCompacted, end.CompactRevision
	case pb.WatchEnd_INVALID:
		failure.Reason = ErrInvalidArgument
	case pb.WatchEnd_PERMISSION_DENIED:
		failure.Reason = ErrPermissionDenied
	default:
		failure.Kind, failure.temporary, failure.fault = Retry, true, faultNoQuorum
	}
	return failure
}
