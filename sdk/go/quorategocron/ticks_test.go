// These tests call a job on hosts whose calls for one tick lie on both sides of the end of a period.

package quorategocron

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"testing"
	"time"

	"quorate.invalid/quorate"
)

// hosts share one job in simulated time. Their clocks are in the past, so no call waits.
type hosts struct {
	t       *testing.T
	q       *quorate.Client
	job     string
	period  time.Duration
	lockers map[byte]*locker
	last    byte   // The host of the last run.
	trace   string // The last run, as its host has written it.
}

func newHosts(t *testing.T, q *quorate.Client, job string, period time.Duration) *hosts {
	return &hosts{t: t, q: q, job: job, period: period, lockers: map[byte]*locker{}}
}

// call returns the recorded slot, counted from newYear, if the job runs.
func (h *hosts) call(host byte, at time.Duration) (slot time.Duration, ran bool) {
	ctx, name := h.t.Context(), "/jobs/"+h.job
	if h.lockers[host] == nil {
		h.lockers[host] = lockerSince(newYear, h.q, h.period, nil)
	}
	if trace := h.trace; trace != "" {
		// All lockers are in this process, so the runs of the others need another owner.
		if host != h.last {
			trace = strings.Replace(trace, `"owner":"`, `"owner":"other-`, 1)
		}
		must(h.q.Put(ctx, name+".last-run", trace))
	}
	if !runs(h.t, h.lockers[host], h.job, newYear.Add(at)) {
		return 0, false
	}
	h.last, h.trace = host, must(h.q.Get(ctx, name+".last-run")).Value
	return time.UnixMilli(must(strconv.ParseInt(must(h.q.Get(ctx, name+".slot")).Value, 10, 64))).Sub(newYear), true
}

func TestEachTickRunsOnceWhereverItsCallsLie(t *testing.T) {
	t.Parallel()
	q, rng := connect(t), rand.New(rand.NewPCG(9, 9))
	for i := range 5 {
		period := []time.Duration{time.Second, 30 * time.Second, time.Hour, day}[rng.IntN(4)]
		// Wide calls need a host that is always early. Narrow ones may all fall on either side of the period's end.
		isWide, spread := rng.IntN(2) == 0, min(period*2/5, 15*time.Second)
		if isWide {
			spread = min(period*2/5, 15*time.Minute)
		}
		within := func() time.Duration { return time.Duration(rng.Int64N(int64(spread))).Truncate(time.Millisecond) }
		h, first := newHosts(t, q, fmt.Sprint("tick", i), period), period-min(period/10, time.Second)-within()
		for tick := range time.Duration(4) {
			count := 0
			for turn, host := range rng.Perm(2) {
				delay := []time.Duration{0, spread, within()}[rng.IntN(3)]
				if isWide && turn == 0 {
					delay = 0
				}
				if _, ran := h.call(byte(host), first+tick*period+delay); ran {
					count++
				}
			}
			if count != 1 {
				t.Errorf("case %d with the period %v: the tick at %v has run %d times", i, period, first+tick*period, count)
			}
		}
	}
}

func TestSlotsOfCalls(t *testing.T) {
	t.Parallel()
	q := connect(t)
	// A call is a host and a second. The period is 30 s.
	for calls, want := range map[string]string{
		"a25 b36 a55 b66":     "0 - 30 -",
		"a25 b36 b66 a85 b96": "0 - 60 - 90", // Host a misses a tick.
		"a0 a58 a60 a90":      "0 30 60 90",  // One call of a single host is late.
		"a25 a61 a85 a121":    "0 60 90 120",
		"a25 b38":             "0 30",        // These calls are too far apart for one tick.
		"a300 b325 a600 b625": "300 - 600 -", // The job is slower than the period.
	} {
		h, got := newHosts(t, q, strings.ReplaceAll(calls, " ", ""), 30*time.Second), []string{}
		for call := range strings.FieldsSeq(calls) {
			text := "-"
			if slot, ran := h.call(call[0], must(time.ParseDuration(call[1:]+"s"))); ran {
				text = fmt.Sprint(slot.Seconds())
			}
			got = append(got, text)
		}
		if strings.Join(got, " ") != want {
			t.Errorf("the calls %s have the slots %v, want %s", calls, got, want)
		}
	}
}

func TestEarlyCallWaitsForItsPeriod(t *testing.T) {
	t.Parallel()
	ctx, q := t.Context(), connect(t)
	l := lockerSince(time.Now(), q, time.Second, nil)
	next := time.Now().Truncate(time.Second).Add(2 * time.Second)
	if !runs(t, l, "early", next.Add(-time.Second)) || !runs(t, l, "early", next.Add(-300*time.Millisecond)) {
		t.Fatal("a tick is skipped")
	}
	var last struct {
		BeganMs int64 `json:"began_ms"`
	}
	must(0, json.Unmarshal([]byte(must(q.Get(ctx, "/jobs/early.last-run")).Value), &last))
	if slot := l.slot(time.UnixMilli(last.BeganMs)); slot < next.UnixMilli() {
		t.Fatalf("the run of the slot %d has begun in the slot %d", next.UnixMilli(), slot)
	}
}
