package quorate_test

import (
	"errors"
	"fmt"
	"iter"
	"net/netip"
	"strings"
	"testing"
	"time"

	"quorate.invalid/quorate"
)

type poolSettings struct {
	User    string `quorate:"login,required"`
	Debug   bool
	Address netip.Addr
	Ports   []uint16
	Shares  map[string]float64
	Pool    struct {
		Size int8          `json:"max_size" default:"4"`
		Idle time.Duration `default:"1m"`
	}
}

func (s poolSettings) Validate() error {
	if s.Pool.Size < 1 {
		return errors.New("the pool is empty")
	}
	return nil
}

func TestTheTypeDecidesHowTextIsRead(t *testing.T) {
	t.Parallel()
	ctx, q := connect(t)
	n := 0
	for want, keys := range map[string]map[string]string{
		"{007 false invalid IP [] map[] {4 1m0s}}": {"": "", "/login": "007", "/unknown": "x"},
		"{a true ::1 [1 2] map[x:0.5] {9 2s}}": {
			"/login": "a", "/DEBUG": " true\n", "/address": "::1", "/ports": "[1, 2]", "/shares/x": "0.5", "/pool/max_size": "09", "/pool/idle": "2s",
		},
		"{12 false invalid IP [] map[] {7 1m0s}}": {"": "\uFEFF" + `{"login": 12, "debug": null, "pool": {"max_size": 6}}`, "/pool/max_size": "7"},
		"/login is missing":                       {},
		"/login is not a valid string":            {"": `{"login": ["secret"]}`},
		"/pool/max_size is not a valid int8":      {"/login": "a", "/pool/max_size": "300"},
		"/ports/1 is not a valid uint16":          {"/login": "a", "/ports": `[1, "secret"]`},
		"is not a JSON object":                    {"": "secret"},
		"the pool is empty":                       {"/login": "a", "/pool/max_size": "0"},
	} {
		n++
		path := fmt.Sprint("/typed/", n)
		for key, value := range keys {
			must(q.Put(ctx, path+key, value))
		}
		config, err := quorate.LoadConfig[poolSettings](ctx, q, path)
		if err == nil {
			wantEqual(t, "the value", fmt.Sprint(config.Value()), want)
			continue
		}
		wantText(t, wantError(t, err, quorate.ErrInvalidArgument), want)
		wantEqual(t, "the error shows a value", strings.Contains(err.Error(), "secret"), false)
	}
	must(q.Put(ctx, "/typed/scalar", "20\n"))
	wantEqual(t, "a single key", must(quorate.LoadConfig[int](ctx, q, "/typed/scalar")).Value(), 20)
}

func TestPanicOfAParserKeepsTheValue(t *testing.T) {
	t.Parallel()
	ctx, q := connect(t)
	must(q.Put(ctx, "/initial", "a"))
	config := must(quorate.ParseConfig(ctx, q, "/initial", func(tree *quorate.Tree) (byte, error) { return tree.Text("/initial")[0], nil }))
	next, stop := iter.Pull2(config.Updates(ctx))
	defer stop()
	next()
	must(q.Delete(ctx, "/initial"))
	update, err, _ := next()
	wantText(t, err, "panicked")
	wantEqual(t, "the value", update.Value, 'a')
	must(q.Put(ctx, "/initial", "a"))
	eventually(ctx, t, "the undone change is forgotten", func() bool { return config.Invalid() == nil })
}
