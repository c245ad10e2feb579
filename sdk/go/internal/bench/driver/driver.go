// Package driver has the protocol and the loops of the benchmark's driver: see bench/drivers.md in the repository.
// Each client is a program of its own, because the start of a program includes the initialisation of all its packages.
package driver

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

const (
	keys       = 10_000
	valueBytes = 256
)

// The address and port of each registered instance.
const (
	Address = "10.0.0.1"
	Port    = 8080
)

// Client is one client library.
type Client interface {
	Put(ctx context.Context, key, value string) error
	// Get returns the length of the value.
	Get(ctx context.Context, key string) (int, error)
	// Locker returns a function that takes and releases the lock. Locker itself is not timed.
	Locker(caller int, name string) (func(context.Context) error, error)
	// Follow loads a cache, and returns its number of keys. Until ctx ends, it then calls saw with the value of path/0.
	Follow(ctx context.Context, path string, saw func(value string)) (int, error)
	// Resolve is like Follow, for the number of instances.
	Resolve(ctx context.Context, service string, saw func(count int)) (int, error)
	Register(ctx context.Context, service, id string) (deregister func() error, err error)
	Close() error
}

type driver struct {
	client        Client
	unfollow      context.CancelFunc
	registrations []func() error
}

// Main answers the commands on stdin. The program's only argument is the list of endpoints.
func Main(connect func(ctx context.Context, endpoints []string) (Client, error)) {
	if len(os.Args) != 2 {
		log.Fatal("usage: bench-driver CLIENT HOST:PORT,...")
	}
	ctx := context.Background()
	client, err := connect(ctx, strings.Split(os.Args[1], ","))
	check(err)
	check(client.Put(ctx, "/bench/started", "1"))
	fmt.Println("done 0")

	d, lines := driver{client: client, unfollow: func() {}}, bufio.NewScanner(os.Stdin)
	for lines.Scan() {
		count, err := d.execute(ctx, strings.Fields(lines.Text()))
		check(err)
		fmt.Println("done", count)
	}
	check(lines.Err())
	d.unfollow()
	check(client.Close())
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func (d *driver) execute(ctx context.Context, words []string) (int, error) {
	is := func(command string, arguments int) bool { return len(words) == 1+arguments && words[0] == command }
	switch {
	case is("put", 2), is("get", 2), is("lock", 2), is("handover", 2):
		return d.measure(ctx, words[0], number(words[1]), time.Duration(number(words[2]))*time.Millisecond)
	case is("set", 2):
		return 0, d.client.Put(ctx, words[1], words[2])
	case is("follow", 1):
		ctx, d.unfollow = context.WithCancel(ctx)
		return d.client.Follow(ctx, words[1], func(value string) { fmt.Println("saw", value) })
	case is("resolve", 1):
		ctx, d.unfollow = context.WithCancel(ctx)
		return d.client.Resolve(ctx, words[1], func(count int) { fmt.Println("saw", count) })
	case is("unfollow", 0):
		d.unfollow()
		return 0, nil
	case is("register", 2):
		deregister, err := d.client.Register(ctx, words[1], words[2])
		d.registrations = append(d.registrations, deregister)
		return 0, err
	case is("deregister", 0) && len(d.registrations) > 0:
		newest := d.registrations[len(d.registrations)-1]
		d.registrations = d.registrations[:len(d.registrations)-1]
		return 0, newest()
	}
	return 0, fmt.Errorf("cannot run the command %q", words)
}

func number(word string) int {
	n, err := strconv.Atoi(word)
	check(err)
	return n
}

// measure returns the number of operations that end within the duration.
func (d *driver) measure(ctx context.Context, work string, callers int, duration time.Duration) (int, error) {
	operations := make([]func(context.Context) error, callers)
	for caller := range operations {
		var err error
		if operations[caller], err = d.operation(work, caller); err != nil {
			return 0, err
		}
	}
	var (
		count   atomic.Int64
		running sync.WaitGroup
		end     = time.Now().Add(duration)
	)
	for _, operation := range operations {
		running.Go(func() {
			for time.Until(end) > 0 {
				if check(operation(ctx)); time.Until(end) >= 0 {
					count.Add(1)
				}
			}
		})
	}
	running.Wait()
	return int(count.Load()), nil
}

func (d *driver) operation(work string, caller int) (func(context.Context) error, error) {
	switch work {
	case "put":
		value := strings.Repeat("v", valueBytes)
		return func(ctx context.Context) error { return d.client.Put(ctx, randomKey(), value) }, nil
	case "get":
		return d.get, nil
	case "lock":
		return d.client.Locker(caller, "/bench/locks/"+strconv.Itoa(caller))
	}
	return d.client.Locker(caller, "/bench/locks/shared")
}

func (d *driver) get(ctx context.Context) error {
	key := randomKey()
	length, err := d.client.Get(ctx, key)
	if err == nil && length != valueBytes {
		return fmt.Errorf("%s has %d bytes instead of %d", key, length, valueBytes)
	}
	return err
}

func randomKey() string { return "/bench/keys/" + strconv.Itoa(rand.N(keys)) }
