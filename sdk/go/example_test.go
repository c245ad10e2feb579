package quorate_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"strconv"
	"sync"

	"quorate.invalid/quorate"
)

// A program follows its configuration, and gets each new state without polling.
func Example_configuration() {
	ctx := context.Background()
	q, err := quorate.Connect(ctx) // QUORATE_ENDPOINTS
	if err != nil {
		log.Fatal(err)
	}
	defer q.Close()

	config, err := q.Cache(ctx, "/config")
	if err != nil {
		log.Fatal(err)
	}
	defer config.Close()

	for tree := range config.Snapshots(ctx) {
		if pool, ok := tree.Get("/config/pool"); ok {
			fmt.Println("pool size:", pool.Value)
			break // A real program stays in this loop, in a goroutine of its own.
		}
		fmt.Println("no pool size yet")
		// The first program writes the default. IfAbsent protects a value that another one has written meanwhile.
		_, err := q.Put(ctx, "/config/pool", "20", quorate.IfAbsent())
		if err != nil && !errors.Is(err, quorate.ErrPrecondition) {
			log.Fatal(err)
		}
	}
	// Output:
	// no pool size yet
	// pool size: 20
}

// One program announces itself, and another one finds it. For gRPC, see [quorate.Client.Resolver].
func Example_discovery() {
	ctx := context.Background()
	q, err := quorate.Connect(ctx)
	if err != nil {
		log.Fatal(err)
	}
	defer q.Close()

	me, err := q.Register(ctx, quorate.Instance{Service: "orders", ID: "orders-1", Address: "10.0.0.7", Port: 8080})
	if err != nil {
		log.Fatal(err)
	}
	defer me.Close()

	orders, err := q.Service(ctx, "orders")
	if err != nil {
		log.Fatal(err)
	}
	defer orders.Close()

	instance, err := orders.Pick() // Pick again for each request. It asks no member.
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(instance.ID, "is at", instance.Authority())
	// Output: orders-1 is at 10.0.0.7:8080
}

// Three workers add to one counter. The fence refuses the write of a worker that has lost the lock since its read.
func Example_lock() {
	ctx := context.Background()
	q, err := quorate.Connect(ctx)
	if err != nil {
		log.Fatal(err)
	}
	defer q.Close()

	addOne := func(ctx context.Context, guard *quorate.Guard) error {
		count := 0
		kv, err := q.Get(ctx, "/counter")
		if err == nil {
			count, err = strconv.Atoi(kv.Value)
		}
		if err != nil && !errors.Is(err, quorate.ErrKeyNotFound) {
			return err
		}
		if err := guard.Put(ctx, "/counter", strconv.Itoa(count+1)); err != nil {
			return err
		}
		fmt.Println("counter:", count+1)
		return nil
	}
	var workers sync.WaitGroup
	for range 3 {
		workers.Go(func() {
			// An error does not mean that nothing was added, so the worker does not simply try again.
			if err := q.WithLock(ctx, "counter", addOne); err != nil {
				log.Print(err)
			}
		})
	}
	workers.Wait()
	// Output:
	// counter: 1
	// counter: 2
	// counter: 3
}
