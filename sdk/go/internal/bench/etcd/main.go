// Etcd is the benchmark's driver for etcd's own client.
package main

import (
	"context"
	"fmt"
	"log"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.etcd.io/etcd/client/v3/naming/endpoints"

	"quorate.invalid/quorate/internal/bench/driver"
)

const servicesPath = "/bench/services/"

type client struct {
	etcd     *clientv3.Client
	sessions map[int]*concurrency.Session // By caller.
}

func main() {
	driver.Main(func(_ context.Context, endpoints []string) (driver.Client, error) {
		etcd, err := clientv3.New(clientv3.Config{Endpoints: endpoints})
		return client{etcd, map[int]*concurrency.Session{}}, err
	})
}

func (c client) Put(ctx context.Context, key, value string) error {
	_, err := c.etcd.Put(ctx, key, value)
	return err
}

func (c client) Get(ctx context.Context, key string) (int, error) {
	answer, err := c.etcd.Get(ctx, key)
	if err != nil || len(answer.Kvs) == 0 {
		return 0, err
	}
	return len(answer.Kvs[0].Value), nil
}

func (c client) session(caller int) (session *concurrency.Session, err error) {
	if c.sessions[caller] == nil {
		c.sessions[caller], err = concurrency.NewSession(c.etcd)
	}
	return c.sessions[caller], err
}

func (c client) Locker(caller int, name string) (func(context.Context) error, error) {
	session, err := c.session(caller)
	if err != nil {
		return nil, err
	}
	mutex := concurrency.NewMutex(session, name)
	return func(ctx context.Context) error {
		if err := mutex.Lock(ctx); err != nil {
			return err
		}
		return mutex.Unlock(ctx)
	}, nil
}

func (c client) Follow(ctx context.Context, path string, saw func(string)) (int, error) {
	loaded, err := c.etcd.Get(ctx, path+"/", clientv3.WithPrefix())
	if err != nil {
		return 0, err
	}
	cache := make(map[string][]byte, len(loaded.Kvs))
	for _, kv := range loaded.Kvs {
		cache[string(kv.Key)] = kv.Value
	}
	changes := c.etcd.Watch(ctx, path+"/", clientv3.WithPrefix(), clientv3.WithRev(loaded.Header.Revision+1))
	go func() {
		for change := range changes {
			if err := change.Err(); err != nil && ctx.Err() == nil {
				log.Fatal(err)
			}
			for _, event := range change.Events {
				if event.Type == clientv3.EventTypeDelete {
					delete(cache, string(event.Kv.Key))
				} else {
					cache[string(event.Kv.Key)] = event.Kv.Value
				}
			}
			saw(string(cache[path+"/0"]))
		}
	}()
	return len(loaded.Kvs), nil
}

func (c client) Resolve(ctx context.Context, service string, saw func(int)) (int, error) {
	manager, err := endpoints.NewManager(c.etcd, servicesPath+service)
	if err != nil {
		return 0, err
	}
	changes, err := manager.NewWatchChannel(ctx)
	if err != nil {
		return 0, err
	}
	instances := map[string]endpoints.Endpoint{}
	apply := func(updates []*endpoints.Update) int {
		for _, update := range updates {
			if update.Op == endpoints.Delete {
				delete(instances, update.Key)
			} else {
				instances[update.Key] = update.Endpoint
			}
		}
		return len(instances)
	}
	// The channel already has the present instances, unless there are none.
	count := 0
	if len(changes) > 0 {
		count = apply(<-changes)
	}
	go func() {
		for updates := range changes {
			saw(apply(updates))
		}
	}()
	return count, nil
}

// Register uses one lease for all instances.
func (c client) Register(ctx context.Context, service, id string) (func() error, error) {
	session, err := c.session(0)
	if err != nil {
		return nil, err
	}
	manager, err := endpoints.NewManager(c.etcd, servicesPath+service)
	if err != nil {
		return nil, err
	}
	key, instance := servicesPath+service+"/"+id, endpoints.Endpoint{Addr: fmt.Sprint(driver.Address, ":", driver.Port)}
	err = manager.AddEndpoint(ctx, key, instance, clientv3.WithLease(session.Lease()))
	return func() error { return manager.DeleteEndpoint(ctx, key) }, err
}

func (c client) Close() error {
	for _, session := range c.sessions {
		if err := session.Close(); err != nil {
			return err
		}
	}
	return c.etcd.Close()
}
