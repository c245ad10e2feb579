// Registrations, and the health functions whose results the runner sets.

package main

import (
	"context"
	"errors"
	"sync"

	"quorate.invalid/quorate"
)

type registration struct {
	*quorate.Registration

	mu      sync.Mutex
	mode    quorate.Health
	changed chan struct{} // Closed and replaced with the mode.
}

func (a *adapter) register(ctx context.Context, q *quorate.Client, r *request) (_ result, err error) {
	me := &registration{mode: r.Health, changed: make(chan struct{})}
	opts := append(optionsOf[quorate.RegisterOption](a, r), quorate.Drain(r.Drain.duration()))
	for _, c := range r.Checks {
		opts = append(opts, quorate.Checks(quorate.Check{
			HTTP: c.HTTP, TCP: c.TCP, GRPC: c.GRPC, TTL: c.TTL.duration(), Interval: c.Interval.duration(), Failures: c.Failures,
		}))
	}
	if r.Health != "" {
		opts = append(opts, quorate.HealthFunc(me.health))
	}
	if r.HealthInterval != nil {
		opts = append(opts, quorate.HealthInterval(r.HealthInterval.duration()))
	}
	if r.HealthTimeout != nil {
		opts = append(opts, quorate.HealthTimeout(r.HealthTimeout.duration()))
	}
	me.Registration, err = q.Register(ctx, quorate.Instance{
		Service: r.Service, ID: r.Instance, Address: r.Address, Port: r.Port, Tags: r.Tags, Zone: r.Zone, Weight: r.Weight,
	}, opts...)
	return result{handle: me, events: func(emit emit) {
		for state := range me.States(ctx) {
			emit("state", object{"state": state})
		}
	}}, err
}

func (r *registration) setMode(mode quorate.Health) {
	r.mu.Lock()
	defer r.mu.Unlock()
	close(r.changed)
	r.mode, r.changed = mode, make(chan struct{})
}

func (r *registration) health(ctx context.Context) error {
	r.mu.Lock()
	mode, changed := r.mode, r.changed
	r.mu.Unlock()
	switch mode {
	case "throw":
		return errors.New("12-secret")
	case "hang":
		select {
		case <-changed:
			return r.health(ctx)
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return mode
}
