// Greeter is a web service that follows its configuration, calls another service by name, and shares a periodic job.
package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"os"
	"os/signal"
	"strconv"
	"syscall"
	"time"

	"quorate.invalid/quorate"
)

type settings struct {
	Greeting string `default:"hello"`
	Repeat   int    `default:"1"`
}

var (
	service  = cmp.Or(os.Getenv("SERVICE"), "greeter")
	upstream = cmp.Or(os.Getenv("UPSTREAM"), service)
	address  = cmp.Or(os.Getenv("ADDRESS"), "127.0.0.1")
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM, os.Interrupt)
	defer stop()
	if err := run(ctx); err != nil && !errors.Is(err, context.Canceled) {
		log.Fatal(err)
	}
}

func run(ctx context.Context) error {
	// With QUORATE_CACHE_DIR, the first three calls also succeed during an outage.
	q, err := quorate.Connect(ctx)
	if err != nil {
		return err
	}
	defer q.Close() // Waits for a running job.
	config, err := quorate.LoadConfig[settings](ctx, q, "/config/greeter")
	if err != nil {
		return err
	}
	instances, err := q.Service(ctx, upstream)
	if err != nil {
		return err
	}

	routes := http.NewServeMux()
	routes.Handle("GET /hello", hello(config))
	routes.Handle("GET /relay", relay(&http.Client{Transport: quorate.NewTransport(nil, instances), Timeout: 30 * time.Second}))
	server := &http.Server{Handler: routes, ReadHeaderTimeout: 10 * time.Second}
	listener, err := net.Listen("tcp", net.JoinHostPort(address, cmp.Or(os.Getenv("PORT"), "8080")))
	if err != nil {
		return err
	}
	failed := make(chan error, 2)
	go func() { failed <- server.Serve(listener) }()
	port := listener.Addr().(*net.TCPAddr).Port
	instance := quorate.Instance{Service: service, ID: fmt.Sprintf("%s-%d", address, port), Address: address, Port: port}
	me, err := q.Register(ctx, instance, quorate.Background(), quorate.HealthFunc(func(ctx context.Context) error {
		// A real program also checks what it cannot serve without, such as its database: return db.PingContext(ctx).
		return answers(ctx, "http://"+instance.Authority()+"/hello")
	}))
	if err != nil {
		return err
	}

	go func() { failed <- q.Every(context.Background(), "jobs/tick", time.Second, tick) }()
	select {
	case err := <-failed:
		return err
	case <-ctx.Done():
	}

	// Close removes the instance, and waits until the callers know that. If the removal fails, the instance expires.
	// The server then finishes its requests, and the client closes last.
	_ = me.Close()
	finishing, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	return server.Shutdown(finishing)
}

// answers fails unless the server of this program still handles requests.
func answers(ctx context.Context, url string) error {
	request, err := http.NewRequestWithContext(ctx, http.MethodHead, url, nil)
	if err != nil {
		return err
	}
	answer, err := (&http.Transport{DisableKeepAlives: true}).RoundTrip(request) // It uses no proxy.
	if err != nil {
		return err
	}
	if answer.Body.Close(); answer.StatusCode != http.StatusOK {
		return errors.New(answer.Status)
	}
	return nil
}

func hello(config *quorate.Config[settings]) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		now := config.Value()
		w.Header().Set("Content-Type", "application/json")
		json.NewEncoder(w).Encode(map[string]any{"service": service, "greeting": now.Greeting, "repeat": now.Repeat})
	}
}

func relay(client *http.Client) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		var answer *http.Response
		request, err := http.NewRequestWithContext(r.Context(), http.MethodGet, "http://"+upstream+"/hello", nil)
		if err == nil {
			answer, err = client.Do(request)
		}
		if err != nil {
			log.Print(err)
			http.Error(w, upstream+" does not answer", http.StatusBadGateway)
			return
		}
		defer answer.Body.Close()
		w.Header().Set("Content-Type", answer.Header.Get("Content-Type"))
		w.WriteHeader(answer.StatusCode)
		io.Copy(w, answer.Body)
	}
}

func tick(ctx context.Context, guard *quorate.Guard, slot int64) error {
	fmt.Println("tick", slot)
	return guard.Put(ctx, "/jobs/last-tick", strconv.FormatInt(slot, 10))
}
