// Copies on disk, from which caches and services open during an outage.
//
// A file is copyFormat, a SHA-256 checksum, and a message of the API whose header has the cluster id and the revision.
// Files are replaced by rename, so several processes can share a folder. A damaged file counts as none,
// and so does the copy of another cluster than the one that has answered.

package quorate

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"
)

const (
	copyFormat = "quorate-go 1\n"
	// The changes of this time share one write.
	copyPause = 250 * time.Millisecond
)

// copyFile is the copy of one cache or service. A nil copyFile stores nothing.
type copyFile struct {
	client *Client
	name   string // The path or service, for the log.
	path   string
	state  func() proto.Message

	dirty, scheduled atomic.Bool
	warned           atomic.Bool // About a copy of another cluster.
	writing          sync.Mutex
}

func (c *Client) copyFile(state func() proto.Message, kind, name string, details ...string) *copyFile {
	if c.cacheDir == "" {
		return nil
	}
	var addresses []string
	for _, e := range c.pool.endpoints {
		addresses = append(addresses, e.address)
	}
	slices.Sort(addresses)
	user := ""
	if c.login != nil {
		user = c.login.user
	}
	hash := sha256.Sum256(fmt.Appendf(nil, "%q %q %q", addresses, user, append([]string{kind, name}, details...)))
	return &copyFile{client: c, name: name, path: filepath.Join(c.cacheDir, fmt.Sprintf("%x.gocopy", hash[:16])), state: state}
}

type copiedState interface {
	proto.Message
	response
}

func (f *copyFile) read(into copiedState) bool {
	if f == nil {
		return false
	}
	content, err := os.ReadFile(f.path)
	content, known := bytes.CutPrefix(content, []byte(copyFormat))
	if err != nil || !known || len(content) < sha256.Size {
		return false
	}
	body := content[sha256.Size:]
	if sha256.Sum256(body) != [sha256.Size]byte(content) || proto.Unmarshal(body, into) != nil {
		return false
	}
	answered := f.client.ids.lastCluster()
	isForeign := answered != 0 && answered != into.GetHeader().GetClusterId()
	if isForeign && !f.warned.Swap(true) {
		f.client.logger.Warn("quorate: the copy is from another cluster, and is not used", "name", f.name, "file", filepath.Base(f.path))
	}
	return !isForeign
}

// touch has the state stored soon. It does not block.
func (f *copyFile) touch() {
	if f == nil {
		return
	}
	if f.dirty.Store(true); !f.scheduled.Swap(true) {
		f.client.spawn(func() {
			f.client.sleep(f.client.closing, copyPause)
			f.scheduled.Store(false)
			f.flush()
		})
	}
}

// flush stores a touched state now.
func (f *copyFile) flush() {
	if f == nil {
		return
	}
	f.writing.Lock()
	defer f.writing.Unlock()
	if !f.dirty.Swap(false) {
		return
	}
	if err := f.write(); err != nil && !f.client.copyFailed.Swap(true) {
		f.client.logger.Warn("quorate: cannot store copies for a start without the cluster", "folder", f.client.cacheDir, "error", err)
	}
}

func (f *copyFile) write() error {
	body, err := proto.Marshal(f.state())
	if err = cmp.Or(err, os.MkdirAll(f.client.cacheDir, 0o700)); err != nil {
		return err
	}
	file, err := os.CreateTemp(f.client.cacheDir, filepath.Base(f.path)+".*.tmp") // Its mode is 0600.
	if err != nil {
		return err
	}
	sum := sha256.Sum256(body)
	_, err = file.Write(slices.Concat([]byte(copyFormat), sum[:], body))
	if err = cmp.Or(err, file.Sync(), file.Close()); err == nil {
		err = os.Rename(file.Name(), f.path)
	}
	if err != nil {
		_ = os.Remove(file.Name())
	}
	return err
}

// awaitLoad waits for the first state of a cache or service. During an outage it calls restore, which reports whether it
// has found a copy.
func (c *Client) awaitLoad(ctx context.Context, loaded <-chan *Error, last func() *Error, restore func(cause *Error) bool) error {
	if cause := c.monitor.outage.Load(); cause != nil && c.closing.Err() == nil && restore(cause) {
		return nil
	}
	waiting, cancel := c.untilStalled(ctx, c.timeout)
	defer cancel()
	err := c.awaitStart(ctx, waiting.Done(), loaded, last)
	if cause, ok := err.(*Error); ok && isOutage(cause) && restore(cause) {
		return nil
	}
	return err
}
