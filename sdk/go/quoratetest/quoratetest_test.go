package quoratetest_test

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"quorate.invalid/quorate"
	"quorate.invalid/quorate/quoratetest"
)

func TestMembersAreSeparateAndLeaveNoFiles(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("TMPDIR", dir)
	// Neither the members nor the clients may read the developer's variables.
	t.Setenv("QUORATE_TLS_DIR", filepath.Join(dir, "missing"))
	t.Run("two members", func(t *testing.T) {
		patient := quorate.WithTimeout(time.Minute)
		first, second := quoratetest.Start(t).Connect(t, patient), quoratetest.Start(t).Connect(t, patient)
		if _, err := first.Put(t.Context(), "/key", "value"); err != nil {
			t.Fatal(err)
		}
		if _, err := second.Get(t.Context(), "/key"); !errors.Is(err, quorate.ErrKeyNotFound) {
			t.Fatalf("got %v from the second member, want ErrKeyNotFound", err)
		}
	})
	if files, err := os.ReadDir(dir); err != nil || len(files) > 0 {
		t.Fatalf("got the files %v and the error %v, want neither", files, err)
	}
}

func TestFailedStartNamesTheCause(t *testing.T) {
	if _, err := quoratetest.Launch(t.Context(), "--no-such-flag"); err == nil || !strings.Contains(err.Error(), "--no-such-flag") {
		t.Errorf("got %v, want the member's complaint about the flag", err)
	}
	t.Setenv("QUORATE_BIN", filepath.Join(t.TempDir(), "missing"))
	if _, err := quoratetest.Launch(t.Context()); err == nil || !strings.Contains(err.Error(), "QUORATE_BIN") {
		t.Errorf("got %v, want advice to set QUORATE_BIN", err)
	}
}
