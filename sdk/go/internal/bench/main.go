// Bench compares a put through the library with one through the bare stub, and counts the streams of 1 000 held locks.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"quorate.invalid/quorate"
	pb "quorate.invalid/quorate/internal/quoratev1"
	"quorate.invalid/quorate/quoratetest"
)

const (
	warmUpPuts = 500
	puts       = 3000
	ratioMax   = 1.3
	locks      = 1000
	lockTTL    = 20 * time.Second
)

func main() {
	if err := run(context.Background()); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context) error {
	member, err := quoratetest.Launch(ctx)
	if err != nil {
		return err
	}
	defer member.Stop()
	channel, err := grpc.NewClient(member.Endpoint, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		return err
	}
	defer channel.Close()
	return errors.Join(comparePuts(ctx, member.Endpoint, channel), countStreams(ctx, channel))
}

func comparePuts(ctx context.Context, endpoint string, channel *grpc.ClientConn) error {
	q, err := quorate.Connect(ctx, quorate.WithoutEnvironment(), quorate.WithEndpoints(endpoint))
	if err != nil {
		return err
	}
	defer q.Close()
	const key, value = "/bench/key", "value"
	stub := pb.NewKvClient(channel)
	ways := [2]func() error{
		func() error {
			_, err := q.Put(ctx, key, value)
			return err
		},
		func() error {
			_, err := stub.Put(ctx, &pb.PutRequest{Key: []byte(key), Value: []byte(value)})
			return err
		},
	}
	var times [2][]time.Duration
	for round := range warmUpPuts + puts {
		for turn := range ways {
			way, began := (round+turn)%2, time.Now() // Each way goes first in every second round.
			if err := ways[way](); err != nil {
				return err
			}
			times[way] = append(times[way], time.Since(began))
		}
	}
	library, bare := median(times[0][warmUpPuts:]), median(times[1][warmUpPuts:])
	ratio := float64(library) / float64(bare)
	fmt.Printf("put, median of %d: library %v, bare stub %v, ratio %.2f (goal: at most %.1f)\n", puts, library, bare, ratio, ratioMax)
	if ratio > ratioMax {
		return errors.New("a put through the library is too slow")
	}
	return nil
}

func median(times []time.Duration) time.Duration {
	slices.Sort(times)
	return times[len(times)/2].Round(time.Microsecond)
}

func countStreams(ctx context.Context, channel *grpc.ClientConn) error {
	relay, err := startRelay(channel)
	if err != nil {
		return err
	}
	defer relay.server.Stop()
	q, err := quorate.Connect(ctx, quorate.WithoutEnvironment(), quorate.WithEndpoints(relay.address))
	if err != nil {
		return err
	}
	defer q.Close()
	guards := make([]*quorate.Guard, locks)
	for i := range guards {
		if guards[i], err = q.Lock(ctx, fmt.Sprint("lock-", i), quorate.TTL(lockTTL)); err != nil {
			return err
		}
	}
	time.Sleep(lockTTL) // Only renewed locks outlast this.
	for _, guard := range guards {
		if err := guard.Check(); err != nil {
			return err
		}
	}
	streams := relay.keepAliveStreams.Load()
	fmt.Printf("%d locks held beyond their TTL of %v: %d stream(s) for renewals\n", locks, lockTTL, streams)
	if streams != 1 {
		return errors.New("the renewals did not share one stream")
	}
	return nil
}
