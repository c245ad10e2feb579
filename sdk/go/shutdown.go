// The order in which a client ends. It never releases a lock whose work is known to run.

package quorate

import (
	"context"
	"runtime"
	"strings"
	"time"
)

const (
	defaultShutdownWait = 5 * time.Second
	// During an outage, a release or deregistration gets only this time. It would probably fail anyway.
	interruptedCloseLimit = time.Second
)

// Close ends the client in this order:
//
//  1. It removes its instances, and takes no new ones. [Client.Every] and [Client.Lead] start no more work.
//  2. It waits once for their longest [Drain]. Calls and locks still work, so the program can serve its last requests.
//  3. It ends the waits for locks, and cancels the contexts of its guards, but still renews their locks.
//  4. It waits for the work of [Client.WithLock], [Client.WithLeadership] and jobs: see [WithShutdownWait].
//  5. It releases its locks and revokes its leases. A lock whose work still runs is left to end by its [TTL].
//
// Steps 1 and 5 together take at most the timeout of a call, and a few seconds during an outage; the rest then expires.
// Running calls fail with [ErrClosed], and all goroutines of the client end.
// Close does not wait for a work that calls it. The result is always nil.
func (c *Client) Close() error {
	own := worksOnStack()
	c.count(&c.works, -own)
	defer c.count(&c.works, own)
	c.closeOnce.Do(func() {
		began, limit := time.Now(), c.closeLimit()
		c.locked(c.stop)
		c.awaitZero(c.patient, &c.registrations, limit/2)
		limit -= min(time.Since(began), limit/2)
		time.Sleep(c.longestDrain())

		c.locked(c.refuse)
		c.signalHolders()
		c.awaitZero(c.alive, &c.works, c.shutdownWait)

		c.beginClose()
		c.spawn(func() {
			if !c.sleep(c.patient, limit) {
				c.sleep(c.alive, min(limit, interruptedCloseLimit))
			}
			c.locked(c.finish)
		})
		c.holdings.Wait()
		c.locked(c.finish)
		c.goroutines.Wait()
	})
	return nil
}

func (c *Client) longestDrain() (longest time.Duration) {
	for _, drain := range c.drains.Range {
		longest = max(longest, drain.(time.Duration))
	}
	return longest
}

func (c *Client) closeLimit() time.Duration {
	if c.State() == ClientInterrupted {
		return min(c.timeout, interruptedCloseLimit)
	}
	return c.timeout
}

func (c *Client) count(counter *int, change int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	*counter += change
	c.counted.fire()
}

func (c *Client) awaitZero(ctx context.Context, counter *int, limit time.Duration) {
	for over := time.After(limit); ; {
		c.mu.Lock()
		left, counted := *counter, c.counted.wait()
		c.mu.Unlock()
		if left <= 0 {
			return
		}
		select {
		case <-counted:
		case <-ctx.Done():
			return
		case <-over:
			return
		}
	}
}

// alsoUntil returns a context like ctx that also ends with other.
func alsoUntil(ctx, other context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	unregister := context.AfterFunc(other, cancel)
	return ctx, func() {
		unregister()
		cancel()
	}
}

// worksOnStack counts the works in which the calling goroutine is. Close takes no context that could tell.
func worksOnStack() (n int) {
	callers := make([]uintptr, 1024)
	frames := runtime.CallersFrames(callers[:runtime.Callers(0, callers)])
	for more := true; more; {
		var frame runtime.Frame
		if frame, more = frames.Next(); strings.HasSuffix(frame.Function, "quorate.(*Guard).scope") {
			n++
		}
	}
	return n
}
