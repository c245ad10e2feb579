// Adapter maps the JSON lines of the conformance suite to the library. sdk/conformance/README.md has the protocol.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"log"
	"net/http"
	"os"
	"runtime"
	"sync"
	"sync/atomic"

	"go.opentelemetry.io/otel/sdk/trace/tracetest"

	"quorate.invalid/quorate"
)

type adapter struct {
	mu     sync.Mutex
	client *quorate.Client
	out    *json.Encoder

	lastHandle atomic.Int64
	handles    sync.Map // The object of each handle.
	ended      sync.Map // The set of handles that are closed, or have had their last event.
	cancels    sync.Map // The context.CancelFunc of each running request, by its id.
	writeIDs   sync.Map // The *quorate.WriteID of each failed request, by its id.
	webClients sync.Map // The *http.Client of each service, by its handle.

	exported   tracetest.InMemoryExporter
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
	result, err := a.run(withParent(ctx, r.Traceparent), r)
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
		a.ended.Store(answer["handle"], nil)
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
	n := int(a.lastHandle.Add(1))
	a.handles.Store(n, value)
	return n
}

func (a *adapter) handle(n int) any {
	value, known := a.handles.Load(n)
	if !known {
		log.Fatalf("the handle %d is unknown", n)
	}
	return value
}

func (a *adapter) close(n int) error {
	defer a.ended.Store(n, nil)
	if client, exists := a.webClients.LoadAndDelete(n); exists {
		client.(*http.Client).CloseIdleConnections()
	}
	return a.handle(n).(io.Closer).Close()
}

// usage first forgets all that the runner no longer needs.
func (a *adapter) usage() object {
	for n := range a.ended.Range {
		a.ended.Delete(n)
		a.handles.Delete(n)
	}
	a.writeIDs.Clear()
	// A sync.Pool keeps its buffers through one collection.
	runtime.GC()
	runtime.GC()
	var memory runtime.MemStats
	runtime.ReadMemStats(&memory)
	return object{"bytes": memory.HeapAlloc, "tasks": runtime.NumGoroutine()}
}

func (a *adapter) guard(n int) *quorate.Guard {
	if leadership, ok := a.handle(n).(*quorate.Leadership); ok {
		return &leadership.Guard
	}
	return a.handle(n).(*quorate.Guard)
}
