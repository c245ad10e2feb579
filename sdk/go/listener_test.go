// Slow listeners, in simulated time. reader_test.go has the helpers.

package quorate

import (
	"bytes"
	"fmt"
	"io"
	"runtime"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"weak"
)

func TestSlowListenerSkipsToTheNewestValue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _ := offlineConfig(t, io.Discard)
		heard := make(chan string)
		c.OnChange(func(update ConfigUpdate[int]) { heard <- fmt.Sprint(update.Value, update.Keys) })
		synctest.Wait()
		change := func(revision int64, text, below string) weak.Pointer[Tree] {
			tree := treeAt(revision, text)
			tree.keys = tree.keys.with(&KeyValue{Key: "/c/below", Value: below})
			c.take(tree)
			return weak.Make(tree)
		}
		skipped := change(2, "2", "a")
		change(3, "2", "b")
		change(4, "3", "b")
		if runtime.GC(); skipped.Value() != nil {
			t.Error("the listener keeps a tree that it will skip")
		}
		<-heard
		synctest.Wait()
		// These changes cancel each other while the listener is busy.
		change(5, "4", "b")
		change(6, "3", "b")
		first := <-heard
		synctest.Wait()
		change(7, "5", "b")
		if second := <-heard; first != "3 [/c /c/below]" || second != "5 [/c]" {
			t.Fatalf("got %s, and then %s", first, second)
		}
	})
}

func TestSlowListenerTriesAnEqualCandidateAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, respond := offlineConfig(t, io.Discard)
		gate := make(chan struct{})
		c.OnChange(func(update ConfigUpdate[int]) {
			if update.Value == 2 {
				<-gate
				panic("secret")
			}
		})
		respond(7, "2")
		wantVerdict(t, c, "2 0")
		respond(0, "")
		respond(8, "2")
		close(gate)
		wantVerdict(t, c, "1 8 a callback has panicked with string")
	})
}

func TestPanicWithoutACandidateEndsTheProgram(t *testing.T) {
	c, _ := offlineConfig(t, io.Discard)
	crash := func() (text string) {
		defer func() { text = fmt.Sprint(recover()) }()
		l := &listener[int]{config: c, recovers: true, yield: func(update ConfigUpdate[int], _ error) bool {
			panic(fmt.Errorf("secret %d", update.Value))
		}}
		l.run(l.join())
		return ""
	}
	if text := crash(); text != "secret 1" {
		t.Fatalf("got the panic %q without a sealed value", text)
	}
	seal, arrive := lateIdentity(t, c.cache.client)
	arrive()
	other := &Config[int]{path: "/c", cache: c.cache, parse: c.parse}
	other.read(treeAt(2, seal("2")))
	if text := crash(); strings.Contains(text, "secret") || !strings.Contains(text, "*errors.errorString") || !strings.Contains(text, t.Name()) {
		t.Fatalf("want only the type and the frames: %s", text)
	}
}

func TestLogOfAPanicHasNoOpenedValue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log bytes.Buffer
		c, respond := offlineConfig(t, &log)
		seal, arrive := lateIdentity(t, c.cache.client)
		arrive()
		c.OnChange(func(update ConfigUpdate[int]) {
			if update.Value != 1 {
				panic(fmt.Errorf("cannot use %d", update.Value))
			}
		})
		respond(7, seal("987654321"))
		wantVerdict(t, c, "1 7 a callback has panicked with *errors.errorString")
		text := log.String()
		if strings.Contains(text, "987654321") || strings.Contains(text, fmt.Sprintf("%x", 987654321)) || !strings.Contains(text, t.Name()) {
			t.Fatalf("want the frames without the value: %s", text)
		}
	})
}

func TestSlowReaderGetsTheNewestStates(t *testing.T) {
	h := history[int]{kept: 3}
	h.add(0)
	var got []int
	h.follow(t.Context(), t.Context(), h.latest(), func(value int) bool {
		for _, next := range map[int][]int{0: {1, 2}, 2: {3, 4, 5, 6, 7}}[value] {
			h.add(next)
		}
		got = append(got, value)
		return value < 7
	})
	if want := []int{0, 1, 2, 5, 6, 7}; !slices.Equal(got, want) {
		t.Fatalf("got %v, want %v", got, want)
	}
}
