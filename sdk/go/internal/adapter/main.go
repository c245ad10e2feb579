// Adapter maps the JSON lines of the conformance suite to the library. sdk/conformance/README.md has the protocol.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"log"
	"os"
	"sync"
	"sync/atomic"

	"quorate.invalid/quorate"
)

type adapter struct {
	mu      sync.Mutex
	client  *quorate.Client
	handles []any // The handle n is at index n-1.
	out     *json.Encoder

	cancels    sync.Map // The context.CancelFunc of each running request, by its id.
	writeIDs   sync.Map // The *quorate.WriteID of each failed request, by its id.
	webClients sync.Map // The *http.Client of each service, by its handle.

	works      atomic.Int32
	inputEnded chan struct{}
}

func main() {
	a := &adapter{out: json.NewEncoder(os.Stdout), inputEnded: make(chan struct{})}
	var running sync.WaitGroup
	everything, stop := context.WithCancel(context.Background())
	for in := json.NewDecoder(os.Stdin); ; {
		r := new(request)
		if err := in.Decode(r); err == io.EOF {
			break
		} else if err != nil {
			log.Fatal(err)
		}
		ctx, cancel := context.WithCancel(everything)
		a.cancels.Store(r.ID, cancel)
		running.Go(func() {
			defer a.cancels.Delete(r.ID)
			defer cancel()
			a.serve(ctx, r)
		})
	}
	close(a.inputEnded)
	if client := a.current(); client != nil {
		client.Close()
	}
	stop()
	running.Wait()
}

// serve answers a request, and then sends the events of its handle.
func (a *adapter) serve(ctx context.Context, r *request) {
	result, err := a.run(ctx, r)
	answer := object{"id": r.ID}
	switch {
	case errors.Is(err, context.Canceled):
		answer["cancelled"] = true
	case err != nil:
		a.writeIDs.Store(r.ID, asError(err).WriteID)
		answer["error"] = errorJSON(err)
	default:
		for name, value := range result.fields {
			answer[name] = value
		}
		if result.handle != nil {
			answer["handle"] = a.keep(result.handle)
		}
	}
	a.write(answer)
	if err == nil && result.events != nil {
		result.events(func(event string, fields object) {
			fields["handle"], fields["event"] = answer["handle"], event
			a.write(fields)
		})
	}
}

func (a *adapter) write(line object) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if err := a.out.Encode(line); err != nil {
		log.Fatal(err)
	}
}

func (a *adapter) current() *quorate.Client {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.client
}

func (a *adapter) keep(value any) int {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.handles = append(a.handles, value)
	return len(a.handles)
}

func (a *adapter) handle(n int) any {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.handles[n-1]
}

func (a *adapter) guard(n int) *quorate.Guard {
	if leadership, ok := a.handle(n).(*quorate.Leadership); ok {
		return &leadership.Guard
	}
	return a.handle(n).(*quorate.Guard)
}
