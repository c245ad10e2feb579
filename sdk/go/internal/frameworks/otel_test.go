// The three jobs under OpenTelemetry, with otelhttp and otelgrpc, and a member that sends its spans.

package frameworks_test

import (
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"go.opentelemetry.io/contrib/instrumentation/google.golang.org/grpc/otelgrpc"
	"go.opentelemetry.io/contrib/instrumentation/net/http/otelhttp"
	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracehttp"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
	otlp "go.opentelemetry.io/proto/otlp/trace/v1"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health"
	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/protobuf/proto"

	"quorate.invalid/quorate"
	"quorate.invalid/quorate/quorateotel"
	"quorate.invalid/quorate/quoratetest"
)

type receivedSpan struct{ Name, TraceID, SpanID, ParentSpanID string }

// receiver takes OTLP over HTTP: protobuf from the program, and JSON from the member.
type receiver struct {
	mu    sync.Mutex
	spans []receivedSpan
}

func (r *receiver) ServeHTTP(_ http.ResponseWriter, request *http.Request) {
	body, err := io.ReadAll(request.Body)
	if err != nil {
		return // The test has stopped the member.
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if request.Header.Get("Content-Type") == "application/json" {
		var message struct {
			ResourceSpans []struct {
				ScopeSpans []struct{ Spans []receivedSpan }
			}
		}
		check(json.Unmarshal(body, &message))
		r.spans = append(r.spans, message.ResourceSpans[0].ScopeSpans[0].Spans...)
		return
	}
	var message otlp.TracesData
	check(proto.Unmarshal(body, &message))
	for _, scope := range message.ResourceSpans[0].ScopeSpans {
		for _, s := range scope.Spans {
			r.spans = append(r.spans, receivedSpan{s.Name, hex.EncodeToString(s.TraceId), hex.EncodeToString(s.SpanId), hex.EncodeToString(s.ParentSpanId)})
		}
	}
}

// edges returns "PARENT > CHILD" for each span, and the number of traces.
func (r *receiver) edges() (edges []string, traces int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	names, ids := map[string]string{}, map[string]bool{}
	for _, span := range r.spans {
		names[span.SpanID], ids[span.TraceID] = strings.TrimPrefix(span.Name, "quorate.v1."), true
	}
	for _, span := range r.spans {
		edges = append(edges, names[span.ParentSpanID]+" > "+names[span.SpanID])
	}
	return edges, len(ids)
}

func callByName(ctx context.Context, t *testing.T, q *quorate.Client) {
	register := func(service string, listener net.Listener) {
		must(q.Register(ctx, quorate.Instance{Service: service, ID: "a", Port: listener.Addr().(*net.TCPAddr).Port}, quorate.Drain(0)))
	}
	named := func(name string) otelhttp.Option {
		return otelhttp.WithSpanNameFormatter(func(string, *http.Request) string { return name })
	}
	web := httptest.NewServer(otelhttp.NewHandler(http.NotFoundHandler(), "", named("http server")))
	t.Cleanup(web.Close)
	register("web", web.Listener)
	client := &http.Client{Transport: otelhttp.NewTransport(quorate.NewTransport(nil, must(q.Service(ctx, "web"))), named("http client"))}
	check(must(client.Do(must(http.NewRequestWithContext(ctx, http.MethodGet, "http://web", nil)))).Body.Close())

	server, listener := grpc.NewServer(grpc.StatsHandler(otelgrpc.NewServerHandler())), must(net.Listen("tcp", "127.0.0.1:0"))
	grpc_health_v1.RegisterHealthServer(server, health.NewServer())
	go server.Serve(listener)
	t.Cleanup(server.Stop)
	register("stock", listener)
	channel := must(grpc.NewClient("quorate:///stock", grpc.WithResolvers(q.Resolver()),
		grpc.WithStatsHandler(otelgrpc.NewClientHandler()), grpc.WithTransportCredentials(insecure.NewCredentials())))
	defer channel.Close()
	must(grpc_health_v1.NewHealthClient(channel).Check(ctx, new(grpc_health_v1.HealthCheckRequest)))
}

func TestThreeJobsShareOneTraceWithTheMember(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	received := new(receiver)
	collector := httptest.NewServer(received)
	t.Cleanup(collector.Close)
	provider := trace.NewTracerProvider(trace.WithSyncer(must(otlptracehttp.New(ctx, otlptracehttp.WithEndpointURL(collector.URL+"/v1/traces")))))
	defer provider.Shutdown(ctx)
	otel.SetTracerProvider(provider)
	otel.SetTextMapPropagator(propagation.TraceContext{})
	member := quoratetest.Start(t, "--trace-url", collector.URL, "--trace-percent", "0")
	q := member.Connect(t, quorateotel.WithTracing(nil), quorate.WithTimeout(time.Minute))

	ctx, request := otel.Tracer("program").Start(ctx, "request")
	must(q.Put(ctx, "/config/pool", "20"))
	if pool := must(quorate.LoadConfig[int](ctx, q, "/config/pool")).Value(); pool != 20 {
		t.Fatalf("got the pool %d", pool)
	}
	callByName(ctx, t, q)
	check(q.WithLock(ctx, "backup", func(ctx context.Context, guard *quorate.Guard) error { return guard.Put(ctx, "/last", "today") }))
	request.End()

	want := []string{
		"request > Kv/Put", "request > http client", "http client > http server",
		"request > grpc.health.v1.Health/Check", "grpc.health.v1.Health/Check > grpc.health.v1.Health/Check",
		"request > quorate.lock.wait", "quorate.lock.wait > Lock/Acquire",
		"request > quorate.lock.hold", "quorate.lock.hold > Kv/Put", "quorate.lock.hold > Lease/Revoke",
	}
	edges, traces := received.edges()
	for ; slices.ContainsFunc(want, func(edge string) bool { return !slices.Contains(edges, edge) }); edges, traces = received.edges() {
		if time.Sleep(10 * time.Millisecond); ctx.Err() != nil {
			t.Fatalf("got %q, want %q", edges, want)
		}
	}
	isBackground := func(edge string) bool {
		return strings.Contains(edge, "Watch") || strings.Contains(edge, "KeepAlive") || strings.Contains(edge, "Discovery/")
	}
	if traces != 1 || slices.ContainsFunc(edges, isBackground) {
		t.Fatalf("got %d traces with %q", traces, edges)
	}
}

func TestFailedWaitAndLostHoldAreErrors(t *testing.T) {
	t.Parallel()
	ctx, exported := t.Context(), tracetest.NewInMemoryExporter()
	tracing := quorateotel.WithTracing(trace.NewTracerProvider(trace.WithSyncer(exported)))
	q := quoratetest.Start(t).Connect(t, tracing, quorate.WithTimeout(time.Minute))
	released := must(q.Lock(ctx, "a", quorate.TTL(time.Minute)))
	if _, err := q.Lock(ctx, "a", quorate.Wait(0)); !errors.Is(err, quorate.ErrLockBusy) {
		t.Fatalf("got %v for a held lock", err)
	}
	check(released.Close())
	lost := must(q.Lock(ctx, "b", quorate.TTL(time.Minute)))
	must(q.Delete(ctx, lost.Key()))
	if err := lost.Close(); !errors.Is(err, quorate.ErrLockLost) {
		t.Fatalf("got %v for a lost lock", err)
	}
	var got []string
	for _, span := range exported.GetSpans() {
		text := fmt.Sprint(span.Name, " ", span.Status.Code == codes.Error)
		for _, each := range span.Attributes {
			text += " " + each.Value.AsString()
		}
		got = append(got, text)
	}
	want := []string{
		"quorate.lock.wait false a", "quorate.lock.wait true a", fmt.Sprint("quorate.lock.hold false ", released.Token(), " a"),
		"quorate.lock.wait false b", fmt.Sprint("quorate.lock.hold true ", lost.Token(), " b"),
	}
	if !slices.Equal(got, want) {
		t.Fatalf("got %q, want %q", got, want)
	}
}

func TestLeadAndEveryLeaveTheTraceOfTheirCaller(t *testing.T) {
	t.Parallel()
	provider := trace.NewTracerProvider()
	q := quoratetest.Start(t).Connect(t, quorateotel.WithTracing(provider), quorate.WithTimeout(time.Minute))
	tracer := provider.Tracer("program")
	ctx, start := tracer.Start(t.Context(), "start")
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	var joined []bool
	note := func(ctx context.Context) error {
		_, span := tracer.Start(ctx, "work")
		joined = append(joined, span.SpanContext().TraceID() == start.SpanContext().TraceID())
		return nil
	}
	check(q.WithLock(ctx, "lock", func(ctx context.Context, _ *quorate.Guard) error { return note(ctx) }))
	check(q.Lead(ctx, "leader", "a", func(ctx context.Context, _ *quorate.Leadership) error { return note(ctx) }))
	err := q.Every(ctx, "job", time.Hour, func(ctx context.Context, _ *quorate.Guard, _ int64) error {
		defer stop()
		return note(ctx)
	})
	if !errors.Is(err, context.Canceled) || !slices.Equal(joined, []bool{true, false, false}) {
		t.Fatalf("got %v; the works of WithLock, Lead and Every have joined the trace: %v", err, joined)
	}
}
