// Quorate is the benchmark's driver for Quorate's library.
package main

import (
	"context"

	"quorate.invalid/quorate"
	"quorate.invalid/quorate/internal/bench/driver"
)

type client struct{ q *quorate.Client }

func main() {
	driver.Main(func(ctx context.Context, endpoints []string) (driver.Client, error) {
		q, err := quorate.Connect(ctx, quorate.WithEndpoints(endpoints...))
		return client{q}, err
	})
}

func (c client) Put(ctx context.Context, key, value string) error {
	_, err := c.q.Put(ctx, key, value)
	return err
}

func (c client) Get(ctx context.Context, key string) (int, error) {
	kv, err := c.q.Get(ctx, key)
	return len(kv.Value), err
}

func (c client) Locker(_ int, name string) (func(context.Context) error, error) {
	return func(ctx context.Context) error {
		guard, err := c.q.Lock(ctx, name)
		if err != nil {
			return err
		}
		return guard.Close()
	}, nil
}

func (c client) Follow(ctx context.Context, path string, saw func(string)) (int, error) {
	cache, err := c.q.Cache(ctx, path)
	if err != nil {
		return 0, err
	}
	loaded := make(chan int)
	go func() {
		defer cache.Close()
		isFirst := true
		for tree := range cache.Snapshots(ctx) {
			if !isFirst {
				saw(tree.Text(path + "/0"))
			} else if _, hasOwnKey := tree.Get(path); hasOwnKey {
				loaded <- tree.Len() - 1
			} else {
				loaded <- tree.Len()
			}
			isFirst = false
		}
	}()
	return <-loaded, nil
}

func (c client) Resolve(ctx context.Context, name string, saw func(int)) (int, error) {
	service, err := c.q.Service(ctx, name)
	if err != nil {
		return 0, err
	}
	loaded := make(chan int)
	go func() {
		defer service.Close()
		isFirst := true
		for instances := range service.Updates(ctx) {
			if isFirst {
				loaded <- len(instances)
			} else {
				saw(len(instances))
			}
			isFirst = false
		}
	}()
	return <-loaded, nil
}

func (c client) Register(ctx context.Context, service, id string) (func() error, error) {
	instance := quorate.Instance{Service: service, ID: id, Address: driver.Address, Port: driver.Port}
	// The drain is only a pause after the removal, for requests that this program does not serve.
	registration, err := c.q.Register(ctx, instance, quorate.Drain(0))
	return registration.Close, err
}

func (c client) Close() error { return c.q.Close() }
