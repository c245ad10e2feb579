package quorate_test

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"

	"quorate.invalid/quorate"
)

// logLines receives each line of a logger.
type logLines chan string

func (l logLines) Write(line []byte) (int, error) {
	select {
	case l <- string(line):
	default:
	}
	return len(line), nil
}

func TestEveryLogsAndGoesOn(t *testing.T) {
	t.Parallel()
	ctx, other := connect(t)
	lines, ended := make(logLines, 100), make(chan error)
	q := shared.Connect(t, quorate.WithTimeout(patience), quorate.WithLogger(slog.New(slog.NewTextHandler(lines, nil))))
	logs := func(text string) {
		eventually(ctx, t, "the log has "+text, func() bool { return len(lines) > 0 && strings.Contains(<-lines, text) })
	}
	fail := func(context.Context, *quorate.Guard, int64) error { return errors.New("out of paper") }
	wantError(t, q.Every(ctx, "/every", 10, fail), quorate.ErrInvalidArgument)
	wantError(t, q.Every(ctx, "/every/", time.Hour, fail), quorate.ErrInvalidArgument)

	must(other.Put(ctx, "/every.slot", "9000000000000000"))
	go func() { ended <- q.Every(ctx, "/every", 500*time.Millisecond, fail) }()
	logs("in the future")
	must(other.Delete(ctx, "/every.slot"))
	logs("out of paper")
	logs("out of paper")
	q.Close()
	wantError(t, <-ended, quorate.ErrClosed)
}

func TestSignalledWorkWritesButLeavesItsSlotOpen(t *testing.T) {
	t.Parallel()
	ctx, other := connect(t)
	q := shared.Connect(t, quorate.WithTimeout(patience), quorate.WithShutdownWait(patience))
	caller, cancel := context.WithCancel(ctx)
	defer cancel()
	for _, each := range []struct {
		ctx  context.Context
		stop func()
		want error
	}{{caller, cancel, context.Canceled}, {ctx, func() { q.Close() }, quorate.ErrLockLost}} {
		var guard *quorate.Guard
		_, err := q.Once(each.ctx, "/signalled", 1, func(held context.Context, g *quorate.Guard, _ int64) error {
			guard = g
			go each.stop()
			<-held.Done()
			wantEqual(t, "the checkpoint", g.Put(context.WithoutCancel(held), "/checkpoint", ""), nil)
			return nil
		}, quorate.AtLeastOnce(), quorate.TTL(patience))
		wantError(t, err, each.want)
		wantError(t, guard.Put(ctx, "/checkpoint", ""), quorate.ErrLockLost)
		wantError(t, errorOf(other.Get(ctx, "/signalled.slot")), quorate.ErrKeyNotFound)
	}
}
