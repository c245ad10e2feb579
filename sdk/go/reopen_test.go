// A key that reaches the identity file after its value, in simulated time. reader_test.go has the helpers.

package quorate

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"filippo.io/age"

	"quorate.invalid/quorate/internal/sealed/sealedtest"
)

// lateIdentity gives client an identity file that exists only after the call of arrive.
func lateIdentity(t *testing.T, client *Client) (seal func(plain string) string, arrive func()) {
	identity, err := age.GenerateX25519Identity()
	if err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(t.TempDir(), "identity")
	client.identityFile = file
	return func(plain string) string { return sealedtest.Seal(plain, identity.Recipient()) }, func() {
		if err := os.WriteFile(file, []byte(identity.String()), 0o600); err != nil {
			t.Fatal(err)
		}
	}
}

func TestValueOpensWhenItsKeyArrives(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log bytes.Buffer
		c, _ := offlineConfig(t, &log)
		heard := make(chan string, 100)
		go func() {
			for update, err := range c.Updates(t.Context()) {
				heard <- fmt.Sprintf("%d/%t", update.Value, err == nil)
			}
		}()
		synctest.Wait()
		// The text has the new events, the number of log lines, the timer, and the report.
		want := func(step string, after time.Duration, text string) {
			t.Helper()
			time.Sleep(after)
			synctest.Wait()
			var events []string
			for len(heard) > 0 {
				events = append(events, <-heard)
			}
			c.mu.Lock()
			defer c.mu.Unlock()
			r := c.reader.verdicts.Load()
			got := fmt.Sprintln(events, strings.Count(log.String(), "\n"), c.reopening != nil, r.Revision, r.RefusedRevision)
			if strings.TrimSpace(got) != text {
				t.Fatalf("%s: got %q, want %q", step, got, text)
			}
		}
		want("the start", 0, "[1/true] 0 false 1 0")
		seal, arrive := lateIdentity(t, c.cache.client)
		c.take(treeAt(2, seal("2")))
		want("no file", time.Minute, "[1/false] 1 true 1 2")
		arrive()
		want("the key", reopenPause, "[2/true] 1 false 2 0")

		seal, arrive = lateIdentity(t, c.cache.client)
		c.take(treeAt(3, seal("secret")))
		want("a second missing key", time.Minute, "[2/false] 2 true 2 3")
		arrive()
		want("another fault behind the key", time.Minute, "[2/false] 3 false 2 3")

		foreign, _ := lateIdentity(t, new(Client))
		c.take(treeAt(4, foreign("4")))
		want("another recipient", time.Minute, "[2/false] 4 true 2 4")
		c.take(treeAt(5, "5"))
		want("a valid change", 0, "[5/true] 4 false 5 0")
	})
}

func TestCloseEndsTheWaitForAKey(t *testing.T) {
	seal, _ := lateIdentity(t, new(Client))
	ctx := t.Context()
	q, err := Connect(ctx, WithIdentityFile(filepath.Join(t.TempDir(), "missing")))
	if err != nil {
		t.Fatal(err)
	}
	defer q.Close()
	c, err := LoadConfig[struct{ Password string }](ctx, q, "/closed-without-key")
	if err == nil {
		_, err = q.Put(ctx, "/closed-without-key/password", seal("secret"))
	}
	if err != nil {
		t.Fatal(err)
	}
	for _, err := range c.Updates(ctx) {
		if err != nil {
			break
		}
	}
	hasTimer := func() bool {
		c.mu.Lock()
		defer c.mu.Unlock()
		return c.reopening != nil
	}
	before := hasTimer()
	if c.Close(); !before || hasTimer() {
		t.Fatalf("the timer before Close is %t, and afterwards %t", before, hasTimer())
	}
}
