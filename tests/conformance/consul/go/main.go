// A contender with the Lock, Semaphore, transactions and agent of Consul's api package. ../README.md has its commands.
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/consul/api"
)

const (
	sharedLock = "shared/.lock"
	ttl        = "15s"
	retryPause = 100 * time.Millisecond
	// The settings of docs/move/consul.md. Without retries, a holder gives up its lock at the first broken connection.
	monitorRetries   = 3
	monitorRetryTime = time.Second
)

type contender struct {
	name    string
	client  *api.Client
	session string
	// Each function releases what the contender holds at the moment.
	unlock, leave func()

	changed *sync.Cond
	app     string
	workers []*api.ServiceEntry
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

// Parts of the errors after which a request is repeated. Lock and Semaphore report their causes only as text, and a
// transaction reports "Failed request" without the status.
var transient = []string{"code: 424", "code: 500", "Failed request", "EOF", "connection", "broken pipe"}

func isTransient(err error) bool {
	for _, text := range transient {
		if strings.Contains(err.Error(), text) {
			return true
		}
	}
	return false
}

func retry(call func() error) {
	for err := call(); err != nil; err = call() {
		if !isTransient(err) {
			log.Fatal(err)
		}
		log.Print("repeating after: ", err)
		time.Sleep(retryPause)
	}
}

// hold ends the program if the library reports a loss before the returned function is called.
func hold(what string, lost <-chan struct{}, release func()) func() {
	releasing := make(chan struct{})
	go func() {
		<-lost
		select {
		case <-releasing:
		default:
			log.Fatalf("the library reports the loss of %s", what)
		}
	}()
	return func() {
		close(releasing)
		release()
	}
}

func (c *contender) lock(key string) func() {
	lock := must(c.client.LockOpts(&api.LockOptions{
		Key: key, Session: c.session, MonitorRetries: monitorRetries, MonitorRetryTime: monitorRetryTime,
	}))
	var lost <-chan struct{}
	retry(func() (err error) { lost, err = lock.Lock(nil); return })
	return hold(key, lost, func() {
		if c.read(key).Session != c.session {
			log.Fatalf("%s is lost", key)
		}
		if err := lock.Unlock(); err != nil {
			// Unlock cannot be repeated.
			log.Print("releasing the key after: ", err)
			pair := &api.KVPair{Key: key, Session: c.session, Flags: api.LockFlagValue}
			retry(func() error { _, _, err := c.client.KV().Release(pair, nil); return err })
		}
	})
}

// enter lets the library create and renew the session. That session ends with the slot, also if Release fails.
func (c *contender) enter() func() {
	semaphore := must(c.client.SemaphoreOpts(&api.SemaphoreOptions{
		Prefix: "slots", Limit: 2, MonitorRetries: monitorRetries, MonitorRetryTime: monitorRetryTime,
	}))
	var lost <-chan struct{}
	retry(func() (err error) { lost, err = semaphore.Acquire(nil); return })
	return hold("a slot", lost, func() { check(semaphore.Release()) })
}

func (c *contender) read(key string) (pair *api.KVPair) {
	retry(func() (err error) { pair, _, err = c.client.KV().Get(key, nil); return })
	return
}

func (c *contender) count() int {
	pair := c.read("counter")
	seen := must(strconv.Atoi(string(pair.Value)))
	operations := api.TxnOps{
		{KV: &api.KVTxnOp{Verb: api.KVCheckSession, Key: sharedLock, Session: c.session}},
		{KV: &api.KVTxnOp{Verb: api.KVCAS, Key: "counter", Value: fmt.Append(nil, seen+1), Index: pair.ModifyIndex}},
	}
	var answer *api.TxnResponse
	retry(func() (err error) { _, answer, _, err = c.client.Txn().Txn(operations, nil); return })
	for _, failure := range answer.Errors {
		// A repeated write finds the index that its first attempt made.
		if failure.OpIndex != 1 {
			log.Fatal(failure.What)
		}
	}
	return seen
}

// follow repeats a blocking query for ever. The query returns a function that stores its answer.
func (c *contender) follow(query func(*api.QueryOptions) (func(), *api.QueryMeta, error)) {
	options := &api.QueryOptions{}
	for {
		var store func()
		var meta *api.QueryMeta
		retry(func() (err error) { store, meta, err = query(options); return })
		if meta.LastIndex < options.WaitIndex {
			log.Fatalf("the index went back from %d to %d", options.WaitIndex, meta.LastIndex)
		}
		options.WaitIndex = meta.LastIndex
		c.changed.L.Lock()
		store()
		c.changed.L.Unlock()
		c.changed.Broadcast()
	}
}

func (c *contender) hasSeen(note string, count int) bool {
	for _, worker := range c.workers {
		for _, health := range worker.Checks {
			if health.Output == note {
				count--
			}
		}
	}
	return c.app == note && count == 0
}

func (c *contender) answer(words []string) any {
	switch words[0] {
	case "lock":
		c.unlock = c.lock(sharedLock)
		return "locked"
	case "count":
		return c.count()
	case "unlock":
		c.unlock()
		return "unlocked"
	case "enter":
		c.leave = c.enter()
		return "entered"
	case "leave":
		c.leave()
		return "left"
	case "report":
		retry(func() error { return c.client.Agent().UpdateTTL("service:"+c.name, words[1], api.HealthPassing) })
		return "reported"
	case "follow":
		c.changed.L.Lock()
		defer c.changed.L.Unlock()
		for !c.hasSeen(words[1], must(strconv.Atoi(words[2]))) {
			c.changed.Wait()
		}
		return "followed"
	case "session":
		var entry *api.SessionEntry
		retry(func() (err error) { entry, _, err = c.client.Session().Renew(c.session, nil); return })
		if entry == nil || c.read("kept/"+c.name).Session != c.session {
			log.Fatal("the kept lock is lost")
		}
		return entry.ID
	}
	panic(fmt.Sprint("unknown command ", words))
}

// start renews the session until running is cancelled.
func (c *contender) start(running context.Context, host string) {
	session, _, err := c.client.Session().Create(&api.SessionEntry{Name: c.name, TTL: ttl}, nil)
	c.session = must(session, err)
	go func() {
		err := c.client.Session().RenewPeriodic(ttl, session, new(api.WriteOptions).WithContext(running), nil)
		if running.Err() == nil {
			log.Fatal("renewals have ended: ", err)
		}
	}()
	check(c.client.Agent().ServiceRegister(&api.AgentServiceRegistration{
		Name: "workers", ID: c.name, Address: host, Port: 80, Check: &api.AgentServiceCheck{TTL: "10m"},
	}))
	go c.follow(func(options *api.QueryOptions) (func(), *api.QueryMeta, error) {
		pair, meta, err := c.client.KV().Get("app", options)
		return func() { c.app = string(pair.Value) }, meta, err
	})
	go c.follow(func(options *api.QueryOptions) (func(), *api.QueryMeta, error) {
		workers, meta, err := c.client.Health().Service("workers", "", true, options)
		return func() { c.workers = workers }, meta, err
	})
}

func main() {
	config := api.DefaultConfig()
	config.Address = os.Args[2]
	c := &contender{name: os.Args[1], client: must(api.NewClient(config)), changed: sync.NewCond(&sync.Mutex{})}
	running, stopRenewals := context.WithCancel(context.Background())
	c.start(running, strings.Split(config.Address, ":")[0])
	release := c.lock("kept/" + c.name)
	fmt.Println("ready")
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		fmt.Println(c.answer(strings.Fields(lines.Text())))
	}
	release()
	retry(func() error { return c.client.Agent().ServiceDeregister(c.name) })
	// A renewal of the destroyed session would fail.
	stopRenewals()
	retry(func() error { _, err := c.client.Session().Destroy(c.session, nil); return err })
}
