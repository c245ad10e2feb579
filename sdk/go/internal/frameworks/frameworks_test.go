// These tests run the integrations in the real frameworks. Their own module keeps the frameworks out of the library's go.mod.

package frameworks_test

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"filippo.io/age"
	"github.com/go-co-op/gocron/v2"
	"github.com/google/uuid"
	"github.com/knadh/koanf/v2"

	"quorate.invalid/quorate"
	"quorate.invalid/quorate/internal/sealed/sealedtest"
	"quorate.invalid/quorate/quorategocron"
	"quorate.invalid/quorate/quoratekoanf"
	"quorate.invalid/quorate/quoratetest"
)

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func connect(t *testing.T) (context.Context, *quorate.Client) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	t.Cleanup(cancel)
	return ctx, quoratetest.Start(t).Connect(t, quorate.WithTimeout(time.Minute))
}

type jsonParser struct{ koanf.Parser }

func (jsonParser) Unmarshal(text []byte) (fields map[string]any, err error) {
	err = json.Unmarshal(text, &fields)
	return fields, err
}

func TestKoanf(t *testing.T) {
	ctx, q := connect(t)
	for key, value := range map[string]string{"/app": `{"debug":true}`, "/app/db": "", "/app/db/pool": "20", "/app/db/user": "007"} {
		must(q.Put(ctx, key, value))
	}
	provider, k := must(quoratekoanf.New(ctx, q, "/app")), koanf.New(".")
	check(k.Load(provider, nil))
	check(k.Load(provider, jsonParser{}))
	if k.Int("db.pool") != 20 || k.String("db.user") != "007" || !k.Bool("debug") {
		t.Fatalf("got %v", k.All())
	}

	defer must(q.Lock(ctx, "/app/migrate", quorate.TTL(time.Minute))).Close() // A lock is no change.
	// This change falls between Load and Watch.
	must(q.Put(ctx, "/app/db/pool", "30"))
	events := make(chan any, 1)
	check(provider.Watch(func(event any, _ error) { events <- event }))
	keys := (<-events).([]string)
	if check(k.Load(provider, nil)); k.Int("db.pool") != 30 || !slices.Equal(keys, []string{"/app/db/pool"}) {
		t.Fatalf("got %v after a change of %v", k.All(), keys)
	}
}

func TestKoanfOpensSealedValues(t *testing.T) {
	t.Parallel()
	ctx, identity, file := t.Context(), must(age.GenerateX25519Identity()), filepath.Join(t.TempDir(), "identity")
	check(os.WriteFile(file, []byte(identity.String()), 0o600))
	q := quoratetest.Start(t).Connect(t, quorate.WithTimeout(time.Minute), quorate.WithIdentityFile(file))
	own, foreign := identity.Recipient(), must(age.GenerateX25519Identity()).Recipient()
	kept := sealedtest.Seal("theirs", foreign)
	must(q.Put(ctx, "/app", `{"token": "`+sealedtest.Seal(`a"b`, own)+`"}`))
	must(q.Put(ctx, "/app/db/password", sealedtest.Seal("ours", own)))
	must(q.Put(ctx, "/app/other/password", kept))
	if _, err := quoratekoanf.New(ctx, q, "/app"); err == nil || !strings.Contains(err.Error(), "/app/other/password is sealed for other") {
		t.Fatalf("got %v for a value that does not open", err)
	}
	provider, k := must(quoratekoanf.New(ctx, q, "/app", quoratekoanf.KeepSealed("other"))), koanf.New(".")
	check(k.Load(provider, nil))
	check(k.Load(provider, jsonParser{}))
	if k.String("db.password") != "ours" || k.String("token") != `a"b` || k.String("other.password") != kept {
		t.Fatalf("got %v", k.All())
	}
}

// loadAll returns the JSON of all that koanf gets from the keys below /app and from its own key, or else the error.
func loadAll(ctx context.Context, q *quorate.Client, opts ...quoratekoanf.Option) string {
	provider, err := quoratekoanf.New(ctx, q, "/app", opts...)
	if err != nil {
		return err.Error()
	}
	k := koanf.New(".")
	check(k.Load(provider, nil))
	return string(must(json.Marshal(k.All()))) + " " + string(must(provider.ReadBytes()))
}

func TestKoanfLeavesOutWhatExecHasOpened(t *testing.T) {
	ctx, member := t.Context(), quoratetest.Start(t)
	identity, file := must(age.GenerateX25519Identity()), filepath.Join(t.TempDir(), "identity")
	check(os.WriteFile(file, []byte(identity.String()), 0o600))
	connect := func(paths, identityFile string) *quorate.Client {
		t.Setenv("QUORATE_OPENED_PATHS", paths)
		q := must(quorate.Connect(ctx, quorate.WithEndpoints(member.Endpoint), quorate.WithTimeout(time.Minute), quorate.WithIdentityFile(identityFile)))
		t.Cleanup(func() { q.Close() })
		return q
	}
	q, text := connect("/app", ""), sealedtest.Seal("ours", identity.Recipient())
	must(q.Put(ctx, "/app", `{"a": {"b": "\u0073`+text[1:]+`", "c": 1.10}, "d": ["`+text+`", null]}`))
	must(q.Put(ctx, "/app/db/password", text))
	must(q.Put(ctx, "/app/name", `"\u0061"`))
	const rest = `{"name":"\"\\u0061\""} {"a":{"c":1.10},"d":[null]}`
	for _, c := range []struct{ paths, identity, want string }{
		{"/other\n/app", "", rest},
		{"/", "", rest},
		{"/app", file, `"db.password":"ours"`},
		{"/ap\n/app/db", "", "/app is sealed, but the program has no identity"},
		{"", "", "/app is sealed, but the program has no identity"},
	} {
		if got := loadAll(ctx, connect(c.paths, c.identity)); !strings.Contains(got, c.want) {
			t.Errorf("%+v: got %s", c, got)
		}
	}
	if got := loadAll(ctx, q, quoratekoanf.KeepSealed("db")); !strings.Contains(got, `"db.password":"`+text) {
		t.Errorf("got %s with a key that stays sealed", got)
	}
	_, err := quorate.LoadConfig[struct{ Password string }](ctx, q, "/app/db")
	if err == nil || !strings.Contains(err.Error(), "has no identity") {
		t.Errorf("got %v for a typed field", err)
	}
	must(q.Put(ctx, "/app/file.yaml", "password: "+text))
	if got := loadAll(ctx, q); got != rest {
		t.Errorf("got %s with a sealed text in YAML", got)
	}
}

// The test runs itself as the program of quorate exec.
func TestKoanfUnderExec(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	if os.Getenv("IS_UNDER_EXEC") != "" {
		q := must(quorate.Connect(ctx))
		defer q.Close()
		fmt.Println(os.Getenv("DB_PASSWORD"), must(must(quoratekoanf.New(ctx, q, "/app")).Read()))
		return
	}
	member, identity, file := quoratetest.Start(t), must(age.GenerateX25519Identity()), filepath.Join(t.TempDir(), "identity")
	check(os.WriteFile(file, []byte(identity.String()), 0o600))
	q := member.Connect(t, quorate.WithTimeout(time.Minute))
	must(q.Put(ctx, "/app/db-password", sealedtest.Seal("ours", identity.Recipient())))
	must(q.Put(ctx, "/app/pool", "20"))
	command := exec.CommandContext(ctx, cmp.Or(os.Getenv("QUORATE_BIN"), "quorate"),
		"exec", "/app", "--identity", file, "--once", "--", must(os.Executable()), "-test.run=^"+t.Name()+"$")
	command.Env = []string{"QUORATE_ENDPOINTS=" + member.Endpoint, "QUORATE_TIMEOUT=1m", "IS_UNDER_EXEC=1"}
	if output, err := command.CombinedOutput(); err != nil || !strings.Contains(string(output), "ours map[pool:20]\n") {
		t.Fatalf("got %v: %s", err, output)
	}
}

func TestKoanfHearsTheReturnFromACandidate(t *testing.T) {
	t.Parallel()
	ctx, member := t.Context(), quoratetest.Start(t)
	run := func(arguments ...string) string {
		command := exec.CommandContext(ctx, cmp.Or(os.Getenv("QUORATE_BIN"), "quorate"), arguments...)
		command.Env = []string{"QUORATE_ENDPOINTS=" + member.Endpoint, "QUORATE_TIMEOUT=1m"}
		output, _ := command.CombinedOutput() // The output shows a failure.
		return string(output)
	}
	q := member.Connect(t, quorate.WithTimeout(time.Minute), quorate.WithReader("koanf"))
	must(q.Put(ctx, "/app/pool", "20"))
	provider, pools := must(quoratekoanf.New(ctx, q, "/app")), make(chan any, 2)
	check(provider.Watch(func(any, error) {
		pools <- must(provider.Read())["pool"]
		provider.Refuse("too small")
	}))
	for !strings.Contains(run("readers", "/app"), "koanf") {
		time.Sleep(50 * time.Millisecond)
	}
	file := filepath.Join(t.TempDir(), "app.yaml")
	check(os.WriteFile(file, []byte("pool: 0"), 0o600))
	if output := run("rollout", file, "--to", "/app", "--yes"); !strings.Contains(output, "too small") {
		t.Fatal(output)
	}
	if first, second := <-pools, <-pools; first != "0" || second != "20" {
		t.Fatalf("got %v, then %v", first, second)
	}
}

// runJob lets a new scheduler start a job. It returns nil if the job has run, or else the error of the locker.
func runJob(option gocron.SchedulerOption) error {
	scheduler, outcome := must(gocron.NewScheduler(option, gocron.WithStopTimeout(time.Minute))), make(chan error, 1)
	defer scheduler.Shutdown()
	must(scheduler.NewJob(gocron.OneTimeJob(gocron.OneTimeJobStartImmediately()), gocron.NewTask(func() { outcome <- nil }),
		gocron.WithName("example.invalid/app.report"),
		gocron.WithEventListeners(gocron.AfterLockError(func(_ uuid.UUID, _ string, err error) { outcome <- err }))))
	scheduler.Start()
	return <-outcome
}

func TestLockerRunsAShortJobOnce(t *testing.T) {
	ctx, q := connect(t)
	const century = 100 * 365 * 24 * time.Hour
	locker := must(quorategocron.NewLocker(q, "/jobs", century))
	check(runJob(gocron.WithDistributedLocker(locker)))
	if err := runJob(gocron.WithDistributedLocker(locker)); !errors.Is(err, quorategocron.ErrAlreadyRun) {
		t.Fatalf("got %v from a scheduler whose clock is late", err)
	}

	lock := must(locker.Lock(ctx, "long"))
	if _, err := q.Lock(ctx, "/jobs/long", quorate.Wait(0)); !errors.Is(err, quorate.ErrLockBusy) {
		t.Fatalf("got %v while the job runs", err)
	}
	check(lock.Unlock(ctx))
	must(q.Lock(ctx, "/jobs/long", quorate.Wait(0)))
}

func TestElectorHandsOver(t *testing.T) {
	ctx, q := connect(t)
	leads := func(elector *quorategocron.Elector) {
		for ; elector.IsLeader(ctx) != nil; time.Sleep(5 * time.Millisecond) {
			check(ctx.Err())
		}
		check(runJob(gocron.WithDistributedElector(elector)))
	}
	follows := func(elector *quorategocron.Elector) {
		if err := elector.IsLeader(ctx); !errors.Is(err, quorategocron.ErrNotLeader) {
			t.Fatalf("got %v from a second elector", err)
		}
	}
	first := quorategocron.NewElector(q, "/scheduler", "first", quorate.TTL(time.Hour))
	leads(first)
	second := quorategocron.NewElector(q, "/scheduler", "second", quorate.TTL(time.Hour))
	follows(second)
	first.Close()
	leads(second)
	follows(first)
}
