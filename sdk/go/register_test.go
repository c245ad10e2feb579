package quorate_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/health"
	"google.golang.org/grpc/health/grpc_health_v1"

	"quorate.invalid/quorate"
	"quorate.invalid/quorate/quoratetest"
)

func TestReportLeavesASuccessorAlone(t *testing.T) {
	t.Parallel()
	ctx, q := connect(t)
	const key = "/services/replaced/a"
	instance := quorate.Instance{Service: "replaced", ID: "a", Address: "127.0.0.1", Port: 1}
	// With this TTL, no heartbeat tells the old registration that it was replaced.
	old := must(q.Register(ctx, instance, quorate.TTL(time.Hour), quorate.Drain(0)))
	must(q.Delete(ctx, key))
	instance.Port = 2
	must(q.Register(ctx, instance, quorate.TTL(time.Hour), quorate.Drain(0)))
	before := must(q.Get(ctx, key)).Value

	untilLost, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() {
		for state := range old.States(untilLost) {
			if state == quorate.Lost {
				cancel()
			}
		}
	}()
	wantError(t, old.Report(untilLost, quorate.Critical, "shutting down"))
	wantEqual(t, "the successor", must(q.Get(ctx, key)).Value, before)
}

func wantListed(ctx context.Context, t *testing.T, service *quorate.Service, want int) {
	t.Helper()
	eventually(ctx, t, fmt.Sprint(service.Name(), " has ", want, " instances"), func() bool { return len(service.Instances()) == want })
}

func TestReadmeHasTheServer(t *testing.T) {
	_, example, _ := strings.Cut(string(must(os.ReadFile("readme_test.go"))), "\n)\n\n")
	wantEqual(t, "the README has the example", strings.Contains(string(must(os.ReadFile("README.md"))), example), true)
}

func TestReadmeServerFollowsItsHealthService(t *testing.T) {
	t.Parallel()
	ctx, q := connect(t)
	server, status, ended := grpc.NewServer(), health.NewServer(), make(chan error, 1)
	grpc_health_v1.RegisterHealthServer(server, status)
	running, stop := context.WithCancel(ctx)
	defer stop()
	go func() { ended <- serve(running, q, "a", server, status, must(net.Listen("tcp", "127.0.0.1:0"))) }()
	caller := grpc_health_v1.NewHealthClient(dial(t, q, "quorate:///stock"))
	wantCalls := func(want bool) {
		t.Helper()
		eventually(ctx, t, fmt.Sprint("the success of calls is ", want), func() bool {
			return (errorOf(caller.Check(ctx, new(grpc_health_v1.HealthCheckRequest))) == nil) == want
		})
	}
	wantCalls(true)
	status.SetServingStatus("", grpc_health_v1.HealthCheckResponse_NOT_SERVING)
	wantCalls(false)
	status.SetServingStatus("", grpc_health_v1.HealthCheckResponse_SERVING)
	wantCalls(true)

	began := time.Now()
	stop()
	wantEqual(t, "the end", <-ended, nil)
	wantEqual(t, "the server has drained", time.Since(began) >= time.Second, true)
	wantEqual(t, "the remaining instances", countKeys(ctx, q, "/services/stock/"), 0)
}

func TestHealthFunctionSendsAndLogsOnlyChanges(t *testing.T) {
	t.Parallel()
	ctx, q, lines := connectWithLog(t)
	var works atomic.Bool
	var calls atomic.Int32
	check := quorate.HealthFunc(func(context.Context) error {
		if n := calls.Add(1); !works.Load() {
			return fmt.Errorf("secret %d", n)
		}
		return nil
	})
	me := must(q.Register(ctx, quorate.Instance{Service: "ailing", ID: "a", Address: "0.0.0.0", Port: 1},
		check, quorate.HealthInterval(time.Millisecond), quorate.HealthTimeout(patience), quorate.TTL(patience), quorate.Drain(0)))
	wantEqual(t, "the found address", me.Instance().Authority(), "127.0.0.1:1")
	seen := calls.Load()
	eventually(ctx, t, "the function is called again", func() bool { return calls.Load() > seen+5 })
	stored := must(q.Get(ctx, "/services/ailing/a"))
	wantEqual(t, "the version of the instance", stored.Version, 1)
	wantText(t, errors.New(stored.Value), "has failed with *errors.errorString")
	wantNoSecret(t, "the instance", stored.Value)

	service := must(q.Service(ctx, "ailing"))
	wantEqual(t, "the healthy instances", len(service.Instances()), 0)
	works.Store(true)
	wantListed(ctx, t, service, 1)
	lines.want(t, "secret 1", "the health function is passing")
}

func TestHungHealthFunctionBlocksNeitherRegisterNorClose(t *testing.T) {
	t.Parallel()
	ctx, q := connect(t)
	called := make(chan struct{})
	hang := quorate.HealthFunc(func(context.Context) error {
		close(called)
		<-t.Context().Done()
		return nil
	})
	instance := quorate.Instance{Service: "hung", ID: "a", Port: 1}
	// No member confirms this registration, so it has no drain.
	me := must(q.Register(ctx, instance, hang, quorate.HealthTimeout(time.Hour), quorate.Drain(time.Hour), quorate.Background()))
	<-called
	wantEqual(t, "the instances before the first result", countKeys(ctx, q, "/services/hung/"), 0)
	wantEqual(t, "the result of Close", me.Close(), nil)
	q.Close()
}

func TestMembersRunTheChecks(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	q := quoratetest.Start(t, "--check-networks", "127.0.0.1/32").Connect(t, quorate.WithTimeout(patience))
	var status atomic.Int32
	status.Store(http.StatusOK)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(int(status.Load())) }))
	defer server.Close()
	must(q.Register(ctx, quorate.Instance{Service: "checked", ID: "a", Port: 1}, quorate.Drain(0), quorate.TTL(patience),
		quorate.Checks(quorate.Check{HTTP: server.URL, Interval: time.Second, Failures: 1})))
	service := must(q.Service(ctx, "checked"))
	wantListed(ctx, t, service, 1)
	status.Store(http.StatusServiceUnavailable)
	wantListed(ctx, t, service, 0)
}

func TestPassingFunctionNeverVouchesForACheck(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	q := quoratetest.Start(t, "--check-networks", "127.0.0.1/32").Connect(t, quorate.WithTimeout(patience))
	server := httptest.NewServer(http.NotFoundHandler())
	defer server.Close()
	options := []quorate.RegisterOption{quorate.Drain(0), quorate.TTL(patience),
		quorate.Checks(quorate.Check{HTTP: server.URL, Interval: time.Minute, Failures: 3})}
	// Without a function, the program's own report still vouches.
	must(q.Register(ctx, quorate.Instance{Service: "trusted", ID: "a", Port: 1, Health: quorate.Passing}, options...))
	wantEqual(t, "the trusted instances", len(must(q.Service(ctx, "trusted")).Instances()), 1)

	options = append(options, quorate.HealthFunc(func(context.Context) error { return nil }), quorate.HealthTimeout(patience))
	for _, report := range []quorate.Health{"", quorate.Passing, quorate.Warning} {
		me := must(q.Register(ctx, quorate.Instance{Service: "unproven", ID: "a" + string(report), Port: 1, Health: report}, options...))
		wantEqual(t, "the sent health", me.Instance().Health, cmp.Or(report, quorate.Passing))
	}
	wantEqual(t, "the healthy instances", len(must(q.Service(ctx, "unproven")).Instances()), 0)
}

func TestOnlyReportsRenewATTLCheck(t *testing.T) {
	t.Parallel()
	ctx, q := connect(t)
	instance, check := quorate.Instance{Service: "reporting", ID: "a", Port: 1}, quorate.Checks(quorate.Check{TTL: time.Second})
	err := errorOf(q.Register(ctx, instance, check, quorate.Background(), quorate.HealthFunc(func(context.Context) error {
		t.Error("a refused registration has called its function")
		return nil
	})))
	wantEqual(t, "the kind", wantError(t, err, quorate.ErrInvalidArgument).Kind, quorate.FixRequest)
	wantText(t, err, "a health function and a TTL check cannot be combined; remove the TTL check, because the lease")

	me, service := must(q.Register(ctx, instance, check, quorate.Drain(0), quorate.TTL(patience))), must(q.Service(ctx, "reporting"))
	wantEqual(t, "the instances before a report", len(service.Instances()), 0)
	for range 2 { // An equal report also counts.
		eventually(ctx, t, "a report counts", func() bool { return me.Report(ctx, quorate.Passing, "") == nil && len(service.Instances()) == 1 })
		wantListed(ctx, t, service, 0)
	}
}

func TestInstanceHasTheWorseOfReportAndResult(t *testing.T) {
	t.Parallel()
	ctx, q := connect(t)
	const key = "/services/worse/a"
	var result atomic.Value
	var calls atomic.Int32
	setResult := func(health quorate.Health) {
		result.Store(health)
		seen := calls.Load()
		eventually(ctx, t, "the client has the result", func() bool { return calls.Load() > seen+1 })
	}
	result.Store(quorate.Passing)
	check := quorate.HealthFunc(func(context.Context) error {
		calls.Add(1)
		return result.Load().(quorate.Health)
	})
	instance := quorate.Instance{Service: "worse", ID: "a", Port: 1, Health: quorate.Warning}
	holder := must(q.Register(ctx, instance, quorate.TTL(patience), quorate.Drain(0)))
	me := must(q.Register(ctx, instance, check,
		quorate.HealthInterval(time.Millisecond), quorate.HealthTimeout(patience), quorate.TTL(patience), quorate.Drain(0)))
	want := func(health quorate.Health, note string) {
		t.Helper()
		wantEqual(t, "the health", me.Instance().Health, health)
		eventually(ctx, t, fmt.Sprint("the cluster has ", health, " and ", note), func() bool {
			stored := must(q.Get(ctx, key)).Value
			return strings.Contains(stored, `"`+string(health)+`"`) && strings.Contains(stored, note)
		})
	}
	want(quorate.Warning, "")

	must(0, me.Report(ctx, quorate.Critical, "warming up"))
	setResult(quorate.Warning)
	must(0, holder.Close())
	want(quorate.Critical, "warming up")
	setResult(quorate.Critical)
	want(quorate.Critical, "warming up")
	must(0, me.Report(ctx, quorate.Passing, "warm"))
	want(quorate.Critical, "has returned critical")
	setResult(quorate.Passing)
	want(quorate.Passing, "warm")
}

func TestWarningOfAMemberIsLoggedOnce(t *testing.T) {
	t.Parallel()
	ctx, q, lines := connectWithLog(t)
	instance := quorate.Instance{Service: "warned", ID: "a", Port: 1, Metadata: map[string]string{"port.admin": "none"}}
	me := must(q.Register(ctx, instance, quorate.Drain(0), quorate.TTL(patience)))
	wantEqual(t, "the report", me.Report(ctx, quorate.Warning, ""), nil)
	lines.want(t, "no number of a port")
}

func TestCallsWorkDuringTheDrain(t *testing.T) {
	t.Parallel()
	ctx, q := connect(t)
	const drain = 3 * time.Second
	me := must(q.Register(ctx, quorate.Instance{Service: "drained", ID: "a", Port: 1}, quorate.Drain(drain)))
	began, closed := time.Now(), make(chan error)
	go func() { closed <- q.Close() }()
	for range me.States(ctx) {
	}
	write := func(ctx context.Context, g *quorate.Guard) error { return g.Put(ctx, "/drained-key", "") }
	ran, err := q.Once(ctx, "/drained-job", 1, func(ctx context.Context, g *quorate.Guard, _ int64) error { return write(ctx, g) })
	err = errors.Join(err, q.WithLock(ctx, "/drained", write), errorOf(q.Lease(ctx, patience)), errorOf(q.Service(ctx, "drained")))
	// A busy machine may need longer than the drain.
	if (err != nil || !ran) && time.Since(began) < drain {
		t.Errorf("got %v, and the job has run: %v", err, ran)
	}
	<-closed
	wantEqual(t, "Close has waited", time.Since(began) >= drain, true)
}
