// The operations whose works the runner controls.

package main

import (
	"context"
	"errors"

	"quorate.invalid/quorate"
)

type job struct {
	cancel context.CancelFunc
	finish chan error
	done   chan struct{}
}

func (j *job) Close() error {
	j.cancel()
	<-j.done
	return nil
}

func (a *adapter) job(ctx context.Context, q *quorate.Client, r *request) result {
	ctx, cancel := context.WithCancel(ctx)
	j := &job{cancel, make(chan error, 1), make(chan struct{})}
	return result{handle: j, events: func(emit emit) {
		defer close(j.done)
		work := func(ctx context.Context, guard *quorate.Guard, slot int64) error {
			a.works.Add(1)
			defer a.works.Add(-1)
			began := object{"token": decimal(guard.Token())}
			if r.Op != "lead" {
				began["slot"] = decimal(slot)
			}
			if emit("began", began); r.Op == "every" {
				return nil
			}
			defer context.AfterFunc(ctx, func() { emit("cancelled", object{}) })()
			select {
			case err := <-j.finish:
				return err
			case <-a.inputEnded:
				return nil
			}
		}
		var err error
		done := object{}
		switch r.Op {
		case "once":
			done["ran"], err = q.Once(ctx, r.Name, r.Slot, work, optionsOf[quorate.JobOption](a, r)...)
		case "every":
			err = q.Every(ctx, r.Name, r.Period.duration(), work, optionsOf[quorate.JobOption](a, r)...)
		case "lead":
			lead := func(ctx context.Context, l *quorate.Leadership) error { return work(ctx, &l.Guard, 0) }
			err = q.Lead(ctx, r.Name, string(r.Value), lead, optionsOf[quorate.CampaignOption](a, r)...)
		}
		if err == nil {
			emit("done", done)
		} else if !errors.Is(err, context.Canceled) {
			emit("error", object{"error": errorJSON(err)})
		}
	}}
}
