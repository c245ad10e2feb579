// These tests are inside the package, because a real member cannot be made to send responses in a chosen order.

package quorate

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	pb "quorate.invalid/quorate/internal/quoratev1"
)

func treeAt(revision int64, text string) *Tree {
	return &Tree{revision: revision, keys: newIndex([]*KeyValue{{Key: "/c", Value: text}})}
}

// offlineConfig has the value 1. respond plays the member.
func offlineConfig(t *testing.T, log io.Writer) (c *Config[int], respond func(id uint64, text string)) {
	client := &Client{logger: slog.New(slog.NewTextHandler(log, nil))}
	c = &Config[int]{path: "/c", cache: &Cache{client: client}, reader: new(reader), running: t.Context()}
	c.parse = func(tree *Tree) (int, error) { return decodeTree[int](tree, "/c") }
	c.begin(treeAt(1, "1"))
	return c, func(id uint64, text string) {
		c.takeCandidate(id, []*pb.Event{{Kv: &pb.KeyValue{Key: []byte("/c"), Value: []byte(text)}}}, time.Now().Add(time.Second))
	}
}

func TestCandidateBesideTheTree(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log bytes.Buffer
		c, respond := offlineConfig(t, &log)
		heard := make(chan string, 10)
		go func() {
			for update, err := range c.Updates(t.Context()) {
				heard <- fmt.Sprintf("%d/%t", update.Value, err == nil)
			}
		}()
		// The text has the new events, the flag, the text for the copy, and the report.
		want := func(step, text string) {
			t.Helper()
			synctest.Wait()
			var events []string
			for len(heard) > 0 {
				events = append(events, <-heard)
			}
			r := c.reader.verdicts.Load()
			got := fmt.Sprintln(events, c.IsCandidate(), c.state().tree.Text("/c"), r.Revision, r.RefusedRevision, r.CandidateId, r.CandidateFault)
			if strings.TrimSpace(got) != text {
				t.Fatalf("%s: got %q, want %q", step, got, text)
			}
		}
		want("the start", "[1/true] false 1 1 0 0")
		respond(7, "2")
		want("a candidate", "[2/true] true 1 1 0 7")
		time.Sleep(600 * time.Millisecond)
		respond(7, "2")
		time.Sleep(600 * time.Millisecond)
		want("a renewal", "[] true 1 1 0 7")
		c.take(treeAt(2, "3"))
		want("a change of the tree", "[] true 3 2 0 7")
		c.take(treeAt(3, "secret"))
		want("an invalid tree", "[2/false] true 3 2 3 7")
		time.Sleep(600 * time.Millisecond)
		want("the expiry", "[3/true] false 3 2 3 0")
		respond(8, "secret")
		respond(8, "secret")
		want("an invalid candidate", "[] false 3 2 3 8 /c is not a valid int")
		respond(9, "4")
		c.take(treeAt(4, "4"))
		respond(0, "")
		want("a finished rollout", "[4/true] false 4 4 0 0")
		c.take(treeAt(5, "4"))
		want("equal values", "[] false 4 5 0 0")
		if text := log.String(); strings.Count(text, "refused candidate") != 1 || strings.Contains(text, "secret") {
			t.Fatalf("want one refusal without values in the log: %s", text)
		}
	})
}

// wantVerdict compares the value, the reported candidate and its fault.
func wantVerdict(t *testing.T, c *Config[int], want string) {
	t.Helper()
	synctest.Wait()
	r := c.reader.verdicts.Load()
	if got := strings.TrimSpace(fmt.Sprintln(c.Value(), r.CandidateId, r.CandidateFault)); got != want {
		t.Fatalf("got %q, want %q", got, want)
	}
}

func TestAcceptanceWaitsForCallbacksAndARefusalIsFinal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, respond := offlineConfig(t, io.Discard)
		heard := make(chan int)
		c.OnChange(func(update ConfigUpdate[int]) { heard <- update.Value })
		c.Refuse("there is no candidate")
		respond(7, "2")
		<-heard
		wantVerdict(t, c, "2 0")
		<-heard
		wantVerdict(t, c, "2 7")
		c.Refuse("too small")
		wantVerdict(t, c, "1 7 too small")
		if value := <-heard; value != 1 {
			t.Fatalf("the callback got %d after the refusal", value)
		}
		respond(0, "")
		respond(7, "2")
		wantVerdict(t, c, "1 7 too small")
		respond(8, "1")
		wantVerdict(t, c, "1 8")
		c.Refuse("")
		wantVerdict(t, c, "1 8 the program refuses it")
	})
}

func TestPanicRefusesOnlyTheCandidateThatCausedIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, respond := offlineConfig(t, io.Discard)
		gate := make(chan struct{})
		c.OnChange(func(update ConfigUpdate[int]) {
			if <-gate; update.Value == 2 {
				panic("secret")
			}
		})
		respond(7, "2")
		respond(8, "3")
		close(gate)
		wantVerdict(t, c, "3 8")
		respond(9, "2")
		wantVerdict(t, c, "1 9 a callback has panicked with string")
	})
}

func TestPanicInALoopRefusesAndGoesOn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, respond := offlineConfig(t, io.Discard)
		respond(7, "2")
		defer func() {
			if cause := recover(); cause != io.EOF {
				t.Fatalf("got the panic %v", cause)
			}
			wantVerdict(t, c, "1 7 a callback has panicked with *errors.errorString")
			respond(8, "3")
			wantVerdict(t, c, "3 8")
		}()
		for range c.Updates(t.Context()) {
			panic(io.EOF)
		}
	})
}

func TestReaderNamesItsProgram(t *testing.T) {
	for _, name := range []string{"", "a"} {
		r, err := newReader(&Client{program: strings.Repeat("p", 129)}, "/c", name)
		if err != nil {
			t.Fatal(err)
		}
		if got := r.identity; len(got.Program) != 128 || got.HasDefaultName != (name == "") || !strings.HasPrefix(got.Executable, "quorate.test") {
			t.Errorf("got %v", got)
		}
	}
}

func TestLongNameOfAReaderIsRefused(t *testing.T) {
	if _, err := LoadConfigAs[int](t.Context(), new(Client), "/c", strings.Repeat("n", 129)); !errors.Is(err, ErrInvalidArgument) {
		t.Fatalf("got %v, want ErrInvalidArgument", err)
	}
}
