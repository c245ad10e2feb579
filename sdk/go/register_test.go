package quorate_test

import (
	"context"
	"testing"
	"time"

	"quorate.invalid/quorate"
)

func TestReportLeavesASuccessorAlone(t *testing.T) {
	t.Parallel()
	ctx, q := connect(t)
	const key = "/services/replaced/a"
	instance := quorate.Instance{Service: "replaced", ID: "a", Address: "127.0.0.1", Port: 1}
	// With this TTL, no heartbeat tells the old registration that it was replaced.
	old := must(q.Register(ctx, instance, quorate.TTL(time.Hour)))
	must(q.Delete(ctx, key))
	instance.Port = 2
	must(q.Register(ctx, instance, quorate.TTL(time.Hour)))
	before := must(q.Get(ctx, key)).Value

	untilLost, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() {
		for state := range old.States(untilLost) {
			if state == quorate.Lost {
				cancel()
			}
		}
	}()
	wantError(t, old.Report(untilLost, quorate.Critical, "shutting down"))
	wantEqual(t, "the successor", must(q.Get(ctx, key)).Value, before)
}
