// These tests are inside the package, because a real member cannot be made to send responses in a chosen order.

package quorate

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	pb "quorate.invalid/quorate/internal/quoratev1"
)

func TestCandidateBesideTheTree(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log bytes.Buffer
		client := &Client{logger: slog.New(slog.NewTextHandler(&log, nil))}
		c := &Config[int]{path: "/c", cache: &Cache{client: client}, reader: new(reader), running: t.Context()}
		c.parse = func(tree *Tree) (int, error) { return decodeTree[int](tree, "/c") }
		tree := func(revision int64, text string) *Tree {
			return &Tree{revision: revision, keys: map[string]*KeyValue{"/c": {Key: "/c", Value: text}}}
		}
		respond := func(id uint64, text string) {
			c.takeCandidate(id, []*pb.Event{{Kv: &pb.KeyValue{Key: []byte("/c"), Value: []byte(text)}}}, time.Now().Add(time.Second))
		}
		c.begin(tree(1, "1"))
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
		c.take(tree(2, "3"))
		want("a change of the tree", "[] true 3 2 0 7")
		c.take(tree(3, "secret"))
		want("an invalid tree", "[2/false] true 3 2 3 7")
		time.Sleep(600 * time.Millisecond)
		want("the expiry", "[3/true] false 3 2 3 0")
		respond(8, "secret")
		respond(8, "secret")
		want("an invalid candidate", "[] false 3 2 3 8 /c is not a valid int")
		respond(9, "4")
		c.take(tree(4, "4"))
		respond(0, "")
		want("a finished rollout", "[4/true] false 4 4 0 0")
		c.take(tree(5, "4"))
		want("equal values", "[] false 4 5 0 0")
		if text := log.String(); strings.Count(text, "refused candidate") != 1 || strings.Contains(text, "secret") {
			t.Fatalf("want one refusal without values in the log: %s", text)
		}
	})
}

func TestLongNameOfAReaderIsRefused(t *testing.T) {
	if _, err := LoadConfigAs[int](t.Context(), new(Client), "/c", strings.Repeat("n", 129)); !errors.Is(err, ErrInvalidArgument) {
		t.Fatalf("got %v, want ErrInvalidArgument", err)
	}
}
