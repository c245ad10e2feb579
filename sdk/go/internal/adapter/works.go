// The operations whose works the runner controls.

package main

import (
	"context"
	"errors"
	"fmt"

	"quorate.invalid/quorate"
)

type job struct {
	cancel context.CancelFunc
	orders chan *request // Each is a finish or a write.
	done   chan struct{}
}

func (j *job) Close() error {
	j.cancel()
	<-j.done
	return nil
}

func (a *adapter) job(ctx context.Context, q *quorate.Client, r *request) result {
	ctx, cancel := context.WithCancel(ctx)
	j := &job{cancel, make(chan *request, 16), make(chan struct{})}
	return result{handle: j, events: func(emit emit) {
		defer close(j.done)
		work := func(ctx context.Context, guard *quorate.Guard, slot int64) error {
			a.works.Add(1)
			defer a.works.Add(-1)
			began := object{"token": decimal(guard.Token())}
			if r.Op != "lead" {
				began["slot"] = decimal(slot)
			}
			if emit("began", began); r.Op == "every" && !r.Steered {
				return nil
			}
			defer context.AfterFunc(ctx, func() { emit("cancelled", object{}) })()
			for {
				select {
				case order := <-j.orders:
					if err := obey(ctx, q, guard, order, emit); err != nil || order.Op == "finish" {
						return err
					}
				case <-a.inputEnded:
					return nil
				}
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
		} else if ctx.Err() == nil || !errors.Is(err, context.Canceled) {
			if !errors.As(err, new(*quorate.Error)) {
				err = foreign(err)
			}
			emit("error", object{"error": errorJSON(err)})
		}
	}}
}

// obey carries out a finish or a write inside the work.
func obey(ctx context.Context, q *quorate.Client, guard *quorate.Guard, order *request, emit emit) (err error) {
	// A work that was told to stop can still save its progress.
	switch ctx = context.WithoutCancel(ctx); {
	case order.Fail:
		return foreign(errors.New("12-secret"))
	case order.Op == "finish":
		return nil
	case order.Fenced:
		err = guard.Put(ctx, order.Key, "1")
	default:
		_, err = q.Put(ctx, order.Key, "1")
	}
	if err == nil {
		emit("wrote", object{})
		return nil
	}
	if emit("failed", object{}); order.Hide {
		return errors.New("the work cannot go on")
	}
	return fmt.Errorf("the work cannot write: %w", err)
}
