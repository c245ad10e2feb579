// Orders is a web service with PostgreSQL. Its password is sealed and changes without a restart.
// Its instance gets calls only while the database answers.
package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log"
	"net"
	"net/http"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"syscall"
	"time"

	"quorate.invalid/quorate"
)

var service = cmp.Or(os.Getenv("SERVICE"), "orders")

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM, os.Interrupt)
	defer stop()
	if err := run(ctx); err != nil && !errors.Is(err, context.Canceled) {
		log.Fatal(err)
	}
}

func run(ctx context.Context) error {
	q, err := quorate.Connect(ctx)
	if err != nil {
		return err
	}
	defer q.Close()
	config, err := quorate.LoadConfig[account](ctx, q, "/config/"+service)
	if err != nil {
		return err
	}
	db, err := openDatabase(ctx, config)
	if err != nil {
		return err
	}
	defer db.Close()
	instances, err := q.Service(ctx, service)
	if err != nil {
		return err
	}

	routes := http.NewServeMux()
	routes.Handle("POST /orders/{n}", numbered(db.store))
	routes.Handle("POST /relay/{n}", numbered(relay(&http.Client{Transport: quorate.NewTransport(nil, instances)})))
	server := &http.Server{Handler: routes, ReadTimeout: 10 * time.Second}
	address := os.Getenv("ADDRESS") // Without it, the library finds the address of the instance.
	listener, err := net.Listen("tcp", net.JoinHostPort(address, cmp.Or(os.Getenv("PORT"), "8080")))
	if err != nil {
		return err
	}
	failed := make(chan error, 1)
	go func() { failed <- server.Serve(listener) }()

	host, err := os.Hostname()
	if err != nil {
		return err
	}
	port := listener.Addr().(*net.TCPAddr).Port
	id := fmt.Sprintf("%s-%d", strings.ReplaceAll(cmp.Or(address, host), ":", "_"), port)
	instance := quorate.Instance{Service: service, ID: id, Address: address, Port: port}
	me, err := q.Register(ctx, instance, quorate.Background(), quorate.HealthFunc(db.check))
	if err != nil {
		return err
	}
	select {
	case err := <-failed:
		return err
	case <-ctx.Done():
	}

	// Close removes the instance, and waits until the callers know that. If the removal fails, the instance expires.
	_ = me.Close()
	return server.Shutdown(context.Background()) // Each request has a time limit.
}

// numbered calls handle with the number in the path, and answers with its status.
func numbered(handle func(ctx context.Context, n int64) (status int)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		n, err := strconv.ParseInt(r.PathValue("n"), 10, 64)
		if err != nil {
			http.Error(w, "an order needs a number", http.StatusBadRequest)
			return
		}
		ctx, cancel := context.WithTimeout(r.Context(), 30*time.Second)
		defer cancel()
		w.WriteHeader(handle(ctx, n))
	}
}

// relay sends an order to any healthy instance. The transport never repeats a POST that may have arrived.
func relay(client *http.Client) func(context.Context, int64) int {
	return func(ctx context.Context, n int64) int {
		var answer *http.Response
		request, err := http.NewRequestWithContext(ctx, http.MethodPost, fmt.Sprintf("http://%s/orders/%d", service, n), nil)
		if err == nil {
			answer, err = client.Do(request)
		}
		if err != nil {
			log.Print(err)
			return http.StatusBadGateway
		}
		defer answer.Body.Close()
		return answer.StatusCode
	}
}
