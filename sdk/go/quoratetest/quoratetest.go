// Package quoratetest starts a Quorate member for a test.
//
// The program is the file that QUORATE_BIN names, or else quorate on the PATH. Each member is a cluster of its own, with
// free ports on the loopback address and a temporary directory.
package quoratetest

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"quorate.invalid/quorate"
)

// A member starts in well under a second, but a busy test machine can be much slower.
const patience = time.Minute

// The member chooses its ports and logs them, so that no other process can take them in between.
var servingLine = regexp.MustCompile(`serving .*\bclients=(\S+)`)

// Member is a running member.
type Member struct {
	// Endpoint is the client address, as host:port.
	Endpoint string

	stop func()
}

// Start starts a member, and stops it at the end of the test. flags are added to "quorate serve".
// If the member does not start, the test fails with the member's log.
func Start(t testing.TB, flags ...string) *Member {
	t.Helper()
	m, err := Launch(t.Context(), flags...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(m.Stop)
	return m
}

// Connect returns a client of the member, and closes it at the end of the test. It ignores the QUORATE_* variables.
func (m *Member) Connect(t testing.TB, opts ...quorate.ClientOption) *quorate.Client {
	t.Helper()
	own := []quorate.ClientOption{quorate.WithoutEnvironment(), quorate.WithEndpoints(m.Endpoint)}
	client, err := quorate.Connect(t.Context(), append(own, opts...)...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { client.Close() })
	return client
}

// Launch is [Start] for TestMain. The caller must call [Member.Stop]. ctx limits only the start.
func Launch(ctx context.Context, flags ...string) (*Member, error) {
	program, err := exec.LookPath(cmp.Or(os.Getenv("QUORATE_BIN"), "quorate"))
	if err != nil {
		return nil, fmt.Errorf("quoratetest: put quorate on the PATH, or set QUORATE_BIN: %w", err)
	}
	dir, err := os.MkdirTemp("", "quoratetest-")
	if err != nil {
		return nil, fmt.Errorf("quoratetest: %w", err)
	}
	cmd := exec.Command(program, append([]string{"serve"}, flags...)...)
	// The developer's own variables would configure the member. A flag of the caller wins over these.
	cmd.Env = slices.DeleteFunc(os.Environ(), func(v string) bool { return strings.HasPrefix(v, "QUORATE_") })
	cmd.Env = append(cmd.Env, "QUORATE_DATA_DIR="+dir, "QUORATE_LISTEN=127.0.0.1:0", "QUORATE_PEER_LISTEN=127.0.0.1:0",
		"QUORATE_DISK_RESERVE_BYTES=1048576", "NO_COLOR=1")
	dieWithParent(cmd)
	stderr, err := cmd.StderrPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("quoratetest: cannot start %s: %w", program, err), os.RemoveAll(dir))
	}

	var log strings.Builder
	endpoint, logEnded := make(chan string, 1), make(chan struct{})
	go func() {
		defer close(logEnded)
		for lines := bufio.NewScanner(stderr); lines.Scan(); {
			log.WriteString(lines.Text() + "\n")
			if match := servingLine.FindStringSubmatch(lines.Text()); match != nil {
				endpoint <- match[1]
				break
			}
		}
		_, _ = io.Copy(io.Discard, stderr) // A full pipe would block the member.
	}()
	m := &Member{stop: sync.OnceFunc(func() {
		// The member may have exited already, and its exit status is that of the kill.
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
		<-logEnded
		_ = os.RemoveAll(dir)
	})}
	select {
	case m.Endpoint = <-endpoint:
		return m, nil
	case <-logEnded:
		err = errors.New("it has exited")
	case <-time.After(patience):
		err = errors.New(`it has logged no line with "serving"; leave --log and --log-format at their defaults`)
	case <-ctx.Done():
		err = ctx.Err()
	}
	m.Stop()
	return nil, fmt.Errorf("quoratetest: the member did not start: %w\n%s", err, &log)
}

// Stop kills the member and deletes its data. Later calls do nothing.
func (m *Member) Stop() { m.stop() }
