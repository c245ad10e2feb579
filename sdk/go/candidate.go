// The candidate of a rollout in a Config. It never changes the verdict on the tree, and never reaches the copy on disk.
//
// A candidate is accepted once all listeners have returned from it. A refusal by the program is final.

package quorate

import (
	"cmp"
	"time"

	pb "quorate.invalid/quorate/internal/quoratev1"
)

const (
	refusedCandidate = "quorate: refused candidate; using the last valid value of the tree"
	unexplainedFault = "the program refuses it"
)

// candidate has the id 0 while a configuration holds none.
type candidate[T any] struct {
	id      uint64
	changes []*pb.Event
	until   time.Time
	parsed  parsedTree[T] // The newest tree with the changes.
	fault   string        // Empty if the candidate is valid.

	isShown    bool // The program has it, from the change that since counts.
	since      int
	isAccepted bool
}

// refusal is the program's last one. It outlasts the candidate, which may expire and come again.
type refusal struct {
	id    uint64
	fault string
}

// IsCandidate reports whether the present value is the candidate of a rollout, which may still be withdrawn.
func (c *Config[T]) IsCandidate() bool { return c.state().isCandidate }

// Refuse refuses the present candidate, also an accepted one, so its rollout goes back. The value returns to the last valid one
// of the tree. Without a candidate, Refuse does nothing. All who may read the path see the reason, so it must not quote a secret.
func (c *Config[T]) Refuse(reason string) { c.refuse(c.state(), cmp.Or(reason, unexplainedFault)) }

// refuse spares a candidate that is newer than the state which the program could not apply.
func (c *Config[T]) refuse(failed configState[T], fault string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.running.Err() == nil && c.IsCandidate() && failed.changes >= c.candidate.since {
		c.refusal, c.candidate.fault = refusal{c.candidate.id, fault}, fault
		c.cache.client.logger.Warn(refusedCandidate, "path", c.path, "cause", fault)
		c.publish(c.state())
	}
}

// startReader makes the Close of the client wait for the reader to leave.
func (c *Config[T]) startReader() {
	client := c.cache.client
	if client.addHolding() != nil {
		return
	}
	c.reader.offered = c.takeCandidate
	c.reading.Add(1)
	client.spawn(func() {
		defer client.holdings.Done()
		defer c.reading.Done()
		c.reader.run(c.running)
		c.mu.Lock()
		defer c.mu.Unlock()
		c.stopExpiry()
	})
}

func (c *Config[T]) takeCandidate(id uint64, changes []*pb.Event, until time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.running.Err() != nil {
		return
	}
	if id != c.candidate.id {
		c.candidate = candidate[T]{id: id, changes: changes}
		c.judgeCandidate()
		c.publish(c.state())
	}
	if c.stopExpiry(); id != 0 {
		c.candidate.until, c.expiry = until, time.AfterFunc(time.Until(until), c.expireCandidate)
	}
}

func (c *Config[T]) stopExpiry() {
	if c.expiry != nil {
		c.expiry.Stop()
	}
}

func (c *Config[T]) expireCandidate() {
	c.mu.Lock()
	defer c.mu.Unlock()
	// A response may have prolonged the candidate while this call waited for the lock.
	if c.running.Err() == nil && !time.Now().Before(c.candidate.until) {
		c.candidate = candidate[T]{}
		c.publish(c.state())
	}
}

func (c *Config[T]) judgeCandidate() {
	held := &c.candidate
	if held.id == 0 {
		return
	}
	if held.id == c.refusal.id {
		held.fault = c.refusal.fault
		return
	}
	tree := *c.seen
	tree.applyEvents(held.changes)
	parsed, failure := c.read(&tree)
	if failure != nil && held.fault == "" {
		c.cache.client.logger.Warn(refusedCandidate, "path", c.path, "keys", differingKeys(c.seen, &tree), "cause", faultText(failure))
	}
	held.parsed, held.fault = parsed, faultText(failure)
}
