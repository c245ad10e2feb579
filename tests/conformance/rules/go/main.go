// The driver of the Go clients of etcd and Consul. ../README.md has the protocol.
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"path"
	"strings"

	consul "github.com/hashicorp/consul/api"
	etcd "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.etcd.io/etcd/client/v3/naming/endpoints"
	"go.uber.org/zap"
)

var ctx = context.Background()

// A holder has its own sessions.
type holder struct {
	name    string
	etcd    *etcd.Client
	lease   *concurrency.Session
	consul  *consul.Client
	session string
	// The library gives a semaphore a session whose end deletes its keys.
	deleting string
}

type release func() error

var recipes = map[string]func(*holder, string) (release, error){
	"mutex":     (*holder).mutex,
	"election":  (*holder).election,
	"endpoint":  (*holder).endpoint,
	"shedlock":  (*holder).shedlock,
	"lock":      (*holder).lock,
	"semaphore": (*holder).semaphore,
	"acquire":   (*holder).acquire,
	"service":   (*holder).service,
}

func main() {
	holders := map[string]*holder{"ann": connect("ann"), "bob": connect("bob")}
	held := map[string]release{}
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		words := strings.Fields(input.Text())
		verb, recipe, name, key := words[0], words[1], words[2], words[3]
		var err error
		if verb == "take" {
			held[name+key], err = recipes[recipe](holders[name], key)
		} else {
			err = held[name+key]()
		}
		for _, h := range holders {
			h.checkSessions()
		}
		if err != nil {
			fmt.Printf("failed %q\n", err)
		} else {
			fmt.Println("ok")
		}
	}
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func connect(name string) *holder {
	h := &holder{name: name, consul: must(consul.NewClient(consul.DefaultConfig()))}
	h.etcd = must(etcd.New(etcd.Config{Endpoints: []string{os.Getenv("QUORATE_ENDPOINTS")}, Logger: zap.NewNop()}))
	h.lease = must(concurrency.NewSession(h.etcd))
	create := func(behavior string) string {
		id, _, err := h.consul.Session().Create(&consul.SessionEntry{TTL: "1h", Behavior: behavior}, nil)
		return must(id, err)
	}
	h.session, h.deleting = create(consul.SessionBehaviorRelease), create(consul.SessionBehaviorDelete)
	return h
}

func (h *holder) checkSessions() {
	must(h.etcd.KeepAliveOnce(ctx, h.lease.Lease()))
	for _, id := range []string{h.session, h.deleting} {
		if session, _, err := h.consul.Session().Renew(id, nil); session == nil {
			log.Fatal("a session has ended: ", err)
		}
	}
}

func (h *holder) mutex(key string) (release, error) {
	mutex := concurrency.NewMutex(h.lease, key)
	return func() error { return mutex.Unlock(ctx) }, mutex.Lock(ctx)
}

func (h *holder) election(key string) (release, error) {
	election := concurrency.NewElection(h.lease, key)
	return func() error { return election.Resign(ctx) }, election.Campaign(ctx, h.name)
}

func (h *holder) endpoint(target string) (release, error) {
	manager, key := must(endpoints.NewManager(h.etcd, target)), target+"/"+h.name
	err := manager.AddEndpoint(ctx, key, endpoints.Endpoint{Addr: h.name + ":80"}, etcd.WithLease(h.lease.Lease()))
	return func() error { return manager.DeleteEndpoint(ctx, key) }, err
}

// shedlock repeats the calls of ShedLock's EtcdLockProvider. For lockAtLeastFor, its release gives the key a shorter lease.
func (h *holder) shedlock(key string) (release, error) {
	atMost, value := must(h.etcd.Grant(ctx, 3600)).ID, "ADDED:2026-01-01T00:00:00.000Z@"+h.name
	put := etcd.OpPut(key, value, etcd.WithLease(atMost))
	reply, err := h.etcd.Txn(ctx).If(etcd.Compare(etcd.Version(key), "=", 0)).Then(put).Else(etcd.OpGet(key)).Commit()
	if err == nil && !reply.Succeeded {
		err = errors.New("the lock is held")
	}
	return func() error {
		atLeast := must(h.etcd.Grant(ctx, 600)).ID
		_, err := h.etcd.Put(ctx, key, value, etcd.WithLease(atLeast))
		must(h.etcd.Revoke(ctx, atMost))
		// This stands for the end of lockAtLeastFor.
		must(h.etcd.Revoke(ctx, atLeast))
		return err
	}, err
}

func (h *holder) lock(key string) (release, error) {
	lock := must(h.consul.LockOpts(&consul.LockOptions{Key: key[1:], Value: []byte(h.name), Session: h.session}))
	_, err := lock.Lock(nil)
	return lock.Unlock, err
}

func (h *holder) semaphore(key string) (release, error) {
	options := &consul.SemaphoreOptions{Prefix: key[1:], Limit: 1, Value: []byte(h.name), Session: h.deleting}
	semaphore := must(h.consul.SemaphoreOpts(options))
	_, err := semaphore.Acquire(nil)
	return semaphore.Release, err
}

// acquire is an election without the flags by which the library marks its locks.
func (h *holder) acquire(key string) (release, error) {
	pair := &consul.KVPair{Key: key[1:], Value: []byte(h.name), Session: h.session}
	demand := func(done bool, _ *consul.WriteMeta, err error) error {
		if err == nil && !done {
			return errors.New("another session has the key")
		}
		return err
	}
	return func() error { return demand(h.consul.KV().Release(pair, nil)) }, demand(h.consul.KV().Acquire(pair, nil))
}

// service reports its health before it leaves, because no limit may refuse that either.
func (h *holder) service(key string) (release, error) {
	agent, name := h.consul.Agent(), path.Base(key)
	id, check := name+"-"+h.name, &consul.AgentServiceCheck{TTL: "1h"}
	err := agent.ServiceRegister(&consul.AgentServiceRegistration{ID: id, Name: name, Port: 80, Check: check})
	return func() error {
		return errors.Join(agent.UpdateTTL("service:"+id, "all is well", "pass"), agent.ServiceDeregister(id))
	}, err
}
