// These tests are inside the package, because they choose the time at which a job is due.

package quorategocron

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"strings"
	"testing"
	"time"
	_ "time/tzdata"

	"github.com/go-co-op/gocron/v2"
	"github.com/jonboulle/clockwork"

	"quorate.invalid/quorate"
	"quorate.invalid/quorate/internal/recent"
	"quorate.invalid/quorate/quoratetest"
)

const day = 24 * time.Hour

var (
	member  *quoratetest.Member
	newYear = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
)

func TestMain(m *testing.M) {
	member = must(quoratetest.Launch(context.Background()))
	defer member.Stop()
	m.Run()
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func connect(t *testing.T, opts ...quorate.ClientOption) *quorate.Client {
	return member.Connect(t, append(opts, quorate.WithTimeout(time.Minute))...)
}

func lockerSince(created time.Time, q *quorate.Client, period time.Duration, zone *time.Location) *locker {
	l := must(NewLockerIn(q, "/jobs", period, zone)).(*locker)
	l.created = created
	return l
}

// runs does what gocron does when a job is due.
func runs(t *testing.T, l *locker, job string, due time.Time) bool {
	t.Helper()
	lock, err := l.lockAt(t.Context(), job, due)
	if err == nil {
		err = lock.Unlock(t.Context())
	}
	if err != nil && !errors.Is(err, ErrAlreadyRun) {
		t.Fatal(err)
	}
	return err == nil
}

// yearOf returns the times at which gocron starts a daily job.
func yearOf(zone *time.Location, hour uint) []time.Time {
	clock := clockwork.NewFakeClockAt(time.Date(newYear.Year(), 1, 1, 0, 0, 0, 0, zone))
	scheduler := must(gocron.NewScheduler(gocron.WithLocation(zone), gocron.WithClock(clock)))
	defer scheduler.Shutdown()
	job := must(scheduler.NewJob(gocron.DailyJob(1, gocron.NewAtTimes(gocron.NewAtTime(hour, 30, 0))), gocron.NewTask(func() {})))
	for scheduler.Start(); ; {
		// gocron's own timeout is short for a busy machine.
		if times, err := job.NextRuns(365); !errors.Is(err, gocron.ErrSchedulerBusy) {
			return must(times, err)
		}
	}
}

func TestEachDayOfAYearRunsOnce(t *testing.T) {
	q := connect(t)
	for _, name := range []string{"Europe/London", "Europe/Berlin", "America/New_York"} {
		for _, hour := range []uint{0, 1, 19} {
			t.Run(fmt.Sprint(name, hour), func(t *testing.T) { simulateYear(t, q, must(time.LoadLocation(name)), hour) })
		}
	}
}

// simulateYear checks the slots of all days. Around each change of the clock, it runs the locker and the README's job.
func simulateYear(t *testing.T, q *quorate.Client, zone *time.Location, hour uint) {
	must(q.Delete(t.Context(), "jobs/report.slot"))
	lockers := []*locker{lockerSince(newYear, q, day, zone), lockerSince(newYear, q, day, zone)}
	var want, reported []int64
	report := func(_ context.Context, _ *quorate.Guard, slot int64) error {
		reported = append(reported, slot)
		return nil
	}
	for i, due := range yearOf(zone, hour) {
		date := newYear.AddDate(0, 0, i).UnixMilli()
		if slot := lockers[0].slot(due); slot != date {
			t.Fatalf("%v has the slot %d, want %d", due, slot, date)
		}
		if due.Add(-day*3/2).IsDST() == due.Add(day*3/2).IsDST() {
			continue
		}
		want = append(want, date)
		if !runs(t, lockers[i%2], t.Name(), due) || runs(t, lockers[1-i%2], t.Name(), due) {
			t.Fatalf("at %v, the job has not run once", due)
		}
		must(0, errors.Join(runReport(t.Context(), q, due, report), runReport(t.Context(), q, due, report)))
	}
	if len(want) < 4 || !slices.Equal(reported, want) {
		t.Fatalf("got reports for %v, want %v", reported, want)
	}
}

func TestHoursIgnoreTheZone(t *testing.T) {
	if l := lockerSince(newYear, nil, time.Hour, time.FixedZone("", 3600)); l.slot(newYear) != newYear.UnixMilli() {
		t.Fatal("an hour would be skipped when summer time ends")
	}
}

func TestSlowerJobRunsInOneScheduler(t *testing.T) {
	q := connect(t)
	// Each list has the minute at which a scheduler starts, and then those at which its hourly job is due.
	for want, schedulers := range map[string][][]int{
		"[60 120 200 260]": {{0, 60, 120}, {20, 80, 140, 200, 260}, {40, 100, 160, 220, 280}}, // A DurationJob.
		"[60 121 180]":     {{0, 60, 121}, {119, 180}},                                        // A crontab, during a deployment.
	} {
		due := map[int]*locker{}
		for _, minutes := range schedulers {
			l := lockerSince(newYear.Add(time.Duration(minutes[0])*time.Minute), q, time.Minute, nil)
			for _, minute := range minutes[1:] {
				due[minute] = l
			}
		}
		var ran []int
		for minute := range 300 {
			if l := due[minute]; l != nil && runs(t, l, want, newYear.Add(time.Duration(minute)*time.Minute)) {
				ran = append(ran, minute)
			}
		}
		if fmt.Sprint(ran) != want {
			t.Errorf("the job has run at %v, want %s", ran, want)
		}
	}
}

func TestForgottenJobIsNotReplacedByItsOwnRun(t *testing.T) {
	t.Parallel()
	l := lockerSince(newYear, connect(t), day, nil)
	l.lastDue = recent.NewMap[int64](1)
	for _, due := range []time.Time{newYear.Add(day), newYear.Add(2 * day)} {
		for _, job := range []string{"forgotten", "forgetting"} {
			if !runs(t, l, job, due) {
				t.Fatalf("%s did not run at %v", job, due)
			}
		}
	}
}

func TestLockerClaimsNoSuccess(t *testing.T) {
	ctx, q := t.Context(), connect(t)
	l := lockerSince(newYear, q, time.Millisecond, nil)
	must(0, must(l.lockAt(ctx, "unknown", time.UnixMilli(7))).Unlock(ctx))
	if last := must(q.Get(ctx, "/jobs/unknown.last-run")).Value; !strings.Contains(last, `"result":"ended"`) {
		t.Fatalf("got the last run %s", last)
	}
	for last, isFailure := range map[string]bool{
		`{"slot":"7","result":"failed"}`:                             true,
		`{"slot":"7","result":"running","key":"/gone"}`:              true,
		`{"slot":"7","result":"running","key":"/jobs/unknown.slot"}`: false,
		`{"slot":"6","result":"failed"}`:                             false,
		`garbage`:                                                    false,
	} {
		must(q.Put(ctx, "/jobs/unknown.last-run", last))
		_, err := l.lockAt(ctx, "unknown", time.UnixMilli(7))
		if errors.Is(err, ErrAlreadyRun) == isFailure || strings.Contains(fmt.Sprint(err), "AtLeastOnce") != isFailure {
			t.Errorf("got %v after %s", err, last)
		}
	}
}

func TestSkipOfADayAsksForTheZone(t *testing.T) {
	var lines strings.Builder
	ctx, q := t.Context(), connect(t, quorate.WithLogger(slog.New(slog.NewTextHandler(&lines, nil))))
	must(q.Put(ctx, "/jobs/utc.slot", fmt.Sprint(newYear.UnixMilli())))
	for _, ago := range []time.Duration{22 * time.Hour, 23 * time.Hour} {
		must(q.Put(ctx, "/jobs/utc.last-run", fmt.Sprintf(`{"slot":"%d","began_ms":%d}`, newYear.UnixMilli(), time.Now().Add(-ago).UnixMilli())))
		runs(t, lockerSince(newYear, q, day, nil), "utc", newYear)
		runs(t, lockerSince(newYear, q, day, time.UTC), "utc", newYear)
	}
	if q.Close(); strings.Count(lines.String(), "NewLockerIn") != 1 {
		t.Fatalf("got the log %q, want one warning", lines.String())
	}
}

func TestReadmeHasTheExamples(t *testing.T) {
	readme := string(must(os.ReadFile("../README.md")))
	for _, example := range strings.Split(string(must(os.ReadFile("readme_test.go"))), "\nfunc ")[1:] {
		if !strings.Contains(readme, example) {
			t.Errorf("the README lacks: func %s", example)
		}
	}
}

func TestReadmeReportIsRetried(t *testing.T) {
	q, slots := connect(t), make(chan int64, 10)
	must(q.Delete(t.Context(), "jobs/report.slot"))
	scheduler := must(scheduleReport(q, time.UTC, func(_ context.Context, _ *quorate.Guard, slot int64) error {
		slots <- slot
		return errors.New("out of paper")
	}))
	defer scheduler.Shutdown()
	// gocron's own timeouts are short for a busy machine.
	for scheduler.Start(); ; {
		if jobs := scheduler.Jobs(); len(jobs) > 0 && jobs[0].RunNow() == nil {
			break
		}
	}
	if first, second := <-slots, <-slots; first != second {
		t.Fatalf("got the slots %d and %d", first, second)
	}
}

func TestReadmeLeaderCampaignsAgain(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	q, ended := connect(t), make(chan error)
	writes := must(q.Watch(ctx, "/sweeper/last"))
	go func() { ended <- leadSweeper(ctx, q, "me") }()
	must(writes.Next(ctx))
	for holder, err := range q.Range(ctx, "leaders/sweeper/") {
		must(q.Delete(ctx, must(holder, err).Key))
	}
	must(writes.Next(ctx))
	cancel()
	if err := <-ended; !errors.Is(err, context.Canceled) {
		t.Fatalf("got %v after the cancel", err)
	}
}
