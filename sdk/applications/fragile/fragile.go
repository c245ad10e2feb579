// A reader that fails as its configuration says.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"

	"quorate.invalid/quorate"
)

type settings struct{ Mode string }

func main() {
	ctx, end := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	q, err := quorate.Connect(ctx)
	if err != nil {
		log.Fatal(err)
	}
	defer q.Close()
	config, err := quorate.LoadConfig[settings](ctx, q, os.Getenv("CONFIG"))
	if err != nil {
		log.Fatal(err)
	}
	config.OnChange(func(update quorate.ConfigUpdate[settings]) {
		fmt.Println("mode", update.Value.Mode)
		switch update.Value.Mode {
		case "raise":
			panic("hunter2")
		case "refuse":
			config.Refuse("the pool is too small")
		case "crash":
			os.Exit(1)
		case "exit":
			end()
		case "hang":
			select {}
		}
	})
	<-ctx.Done()
}
