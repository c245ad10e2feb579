// Typed configuration. A Config always has a valid value, and its copy on disk holds only valid trees.

package quorate

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	pb "quorate.invalid/quorate/internal/quoratev1"
	"quorate.invalid/quorate/internal/sealed"
)

// ConfigUpdate is one change of a [Config].
type ConfigUpdate[T any] struct {
	Value    T        // The last valid value.
	Revision int64    // The revision of the change.
	Keys     []string // The keys whose values differ from those of the value that the listener got before, in byte order.
}

// Config is a typed value that follows a key or a subtree. An invalid change is logged once, and leaves the value as it is.
//
// The keys of locks, elections and jobs are no configuration, so a Config does not see them.
//
// A Config is also a reader: it reports its verdicts to the cluster, and takes the candidates of rollouts. See [WithReader].
type Config[T any] struct {
	cache *Cache
	path  string
	parse func(*Tree) (T, error)
	file  *copyFile

	reader  *reader
	reading sync.WaitGroup
	states  history[configState[T]]
	copied  atomic.Pointer[Error] // Why the value comes from the copy, until a tree of the cluster is parsed.
	running context.Context

	mu        sync.Mutex    // Guards the rest, and orders the calls of parse, the states and the reports.
	seen      *Tree         // The last tree, valid or not.
	lastValid parsedTree[T] // Of the cluster or the copy, never a candidate.
	candidate candidate[T]
	expiry    *time.Timer
	reopening *time.Timer // Nil unless the last tree waits for a key in the identity file.
	refusal   refusal
	listeners []*listener[T]
}

type parsedTree[T any] struct {
	tree   *Tree
	value  T
	opener *sealed.Opener // It saves the next tree the key exchanges for unchanged values.
}

type configState[T any] struct {
	tree           *Tree // The last valid one, never a candidate.
	shown          *Tree // The source of the valid value.
	changes        int   // Of the valid value.
	valid, refused ConfigUpdate[T]
	failure        *Error // Nil unless the cluster has an invalid tree, which refused describes.
	isCandidate    bool
}

// LoadConfig reads the key or subtree at path as a T, and follows it. The type of each target decides how text is read:
//
//   - A struct or a map with string keys takes the JSON object in its key and the keys below it, which win.
//   - The fields of an embedded struct count as fields of the outer one. An embedded pointer to a struct is allocated.
//   - A slice takes a JSON array, or else the keys below it. An empty key or null is an empty slice, or a nil pointer.
//   - A string or []byte takes the text as it is.
//   - Numbers, booleans, [time.Duration], [net/url.URL] and [encoding.TextUnmarshaler] take their usual text, with or without spaces.
//
// A field matches its name, or the name in its tag "quorate" or "json", without regard to case, "-" and "_".
// A missing key leaves the zero value, unless the field has a tag such as `default:"20"` or `quorate:"size,required"`.
// An empty key for a number, boolean or duration takes the default, and is invalid without one.
// Other keys are ignored. If *T has a method Validate() error, it decides too.
//
// A sealed value that a field binds is opened, and then read like stored text: see [WithIdentityFile] and [SealedText].
// If it does not open, the configuration is invalid. A running Config tries it again every 2 s, because its key may come later.
//
// If the value is invalid at the start and there is no valid copy, LoadConfig fails with [ErrInvalidArgument].
func LoadConfig[T any](ctx context.Context, c *Client, path string) (*Config[T], error) {
	return LoadConfigAs[T](ctx, c, path, "")
}

// LoadConfigAs is [LoadConfig] with a reader's name for this configuration only. An empty name means that of [WithReader].
func LoadConfigAs[T any](ctx context.Context, c *Client, path, readerName string) (*Config[T], error) {
	return openConfig(ctx, c, path, readerName, func(tree *Tree) (T, error) { return decodeTree[T](tree, path) })
}

// ParseConfig is [LoadConfig] with the caller's own parser, which must not block.
//
// The parser's tree opens each value that the parser reads: a sealed key, or the sealed strings of a JSON document.
// If one does not open, the configuration is invalid. [Tree.Sealed] gives the stored texts.
func ParseConfig[T any](ctx context.Context, c *Client, path string, parse func(*Tree) (T, error)) (*Config[T], error) {
	return openConfig(ctx, c, path, "", parse)
}

func openConfig[T any](ctx context.Context, c *Client, path, readerName string, parse func(*Tree) (T, error)) (*Config[T], error) {
	reader, err := newReader(c, path, cmp.Or(readerName, c.readerName))
	if err != nil {
		return nil, err
	}
	config := &Config[T]{path: path, parse: parse, cache: &Cache{client: c, configOnly: true}, reader: reader}
	// A tree that is valid for one type may be invalid for another.
	config.file = c.copyFile(func() proto.Message { return config.state().tree.wire() }, "config", path, reflect.TypeFor[T]().String())
	if err := config.cache.open(ctx, path, config.file); err != nil {
		return nil, err
	}
	first := config.cache.Snapshot()
	if failure := config.begin(first); failure != nil {
		if copied := readTree(config.file); copied == nil || config.begin(copied) != nil {
			config.cache.Close()
			return nil, cmp.Or(first.copied, failure)
		}
		config.take(first)
	} else if first.copied == nil {
		config.file.touch()
		config.file.flush()
	}
	config.copied.Store(first.copied)
	running, stop := context.WithCancel(context.Background())
	config.running = running
	c.spawn(func() {
		defer stop()
		for tree := range config.cache.Snapshots(c.closing) {
			config.take(tree)
			config.copied.Store(tree.copied)
		}
		config.mu.Lock()
		defer config.mu.Unlock()
		config.stopReopening()
	})
	config.startReader()
	return config, nil
}

func (c *Config[T]) state() configState[T] { return c.states.latest().value }

func (c *Config[T]) read(tree *Tree) (parsed parsedTree[T], failure *Error) {
	client, view := c.cache.client, *tree
	parsed = parsedTree[T]{tree: tree, opener: sealed.NewOpener(client.identityFile, c.lastValid.opener, c.candidate.parsed.opener)}
	view.unsealer = &unsealer{client: client, opener: parsed.opener}
	var err error
	defer func() {
		// One bad value must not crash all programs that follow it.
		if cause := recover(); cause != nil {
			err = fmt.Errorf("the parser has panicked: %v", cause)
		}
		if err = view.unsealer.finish(err); err != nil {
			failure = invalid("invalid configuration at %s: %v", c.path, err)
			failure.causes = []error{err}
		}
	}()
	parsed.value, err = c.parse(&view)
	return parsed, nil
}

// faultText never quotes a value. The text of the program's own parser may quote a secret, so it is left out.
func faultText(failure *Error) string {
	if failure == nil {
		return ""
	}
	cause := decodeError(unexplainedFault)
	errors.As(failure, &cause)
	return string(cause)
}

func (c *Config[T]) begin(tree *Tree) *Error {
	parsed, failure := c.read(tree)
	if failure == nil {
		c.seen, c.lastValid = tree, parsed
		c.publish(configState[T]{shown: tree, valid: ConfigUpdate[T]{parsed.value, tree.revision, differingKeys(new(Tree), tree)}})
	}
	return failure
}

func (c *Config[T]) take(tree *Tree) {
	c.mu.Lock()
	defer c.mu.Unlock()
	state, isNewCluster := c.state(), tree.cluster != c.seen.cluster
	differs := isNewCluster || len(differingKeys(c.seen, tree)) > 0
	if c.seen = tree; differs {
		state.refused, state.failure = c.judgeTree(isNewCluster, nil)
		c.judgeCandidate()
	}
	if state.failure == nil {
		c.lastValid.tree = tree
	}
	if c.publish(state); differs && state.failure == nil {
		c.file.touch()
	}
}

// judgeTree returns known, and logs nothing, if the tree still has that fault.
func (c *Config[T]) judgeTree(isNewCluster bool, known *Error) (refused ConfigUpdate[T], failure *Error) {
	c.stopReopening()
	keys := differingKeys(c.lastValid.tree, c.seen)
	if len(keys) == 0 { // An invalid change was undone, or another cluster has the same tree.
		return refused, nil
	}
	parsed, failure := c.read(c.seen)
	if failure == nil {
		c.lastValid = parsed
		return refused, nil
	}
	if parsed.opener.LacksKey() {
		c.reopening = time.AfterFunc(reopenPause, c.reopen)
	}
	refused = ConfigUpdate[T]{Revision: c.seen.revision, Keys: keys}
	if known != nil && faultText(failure) == faultText(known) {
		return refused, known
	}
	if isNewCluster && c.seen.cluster != c.lastValid.tree.cluster {
		c.cache.client.logger.Warn("quorate: the value is from another cluster, and stays stale until this one has a valid tree", "path", c.path)
	}
	c.cache.client.logger.Warn("quorate: invalid configuration; keeping the last valid value", "keys", keys, "cause", faultText(failure))
	return refused, failure
}

// publish gives the program a valid candidate, or else the last valid tree. Only then does it report to the cluster.
func (c *Config[T]) publish(state configState[T]) {
	next := c.lastValid
	if state.isCandidate = c.candidate.id != 0 && c.candidate.fault == ""; state.isCandidate {
		next = c.candidate.parsed
	}
	if keys := differingKeys(state.shown, next.tree); len(keys) > 0 {
		state.changes++
		state.valid = ConfigUpdate[T]{next.value, next.tree.revision, keys}
	}
	state.shown, state.tree, state.refused.Value = next.tree, c.lastValid.tree, state.valid.Value
	if state.isCandidate && !c.candidate.isShown {
		c.candidate.since = state.changes
	}
	c.candidate.isShown = state.isCandidate
	c.states.add(state)
	c.report()
}

func (c *Config[T]) report() {
	state, held, verdicts := c.state(), &c.candidate, new(pb.ReadRequest)
	isBehind := func(l *listener[T]) bool { return l.applied < held.since }
	if state.isCandidate && !slices.ContainsFunc(c.listeners, isBehind) {
		held.isAccepted = true
	}
	if held.isAccepted || held.fault != "" {
		verdicts.CandidateId, verdicts.CandidateFault = held.id, cutText(held.fault, faultBytesMax)
	}
	if state.tree.cluster == c.seen.cluster { // The revisions of two clusters are not comparable.
		verdicts.Revision = state.tree.revision
	}
	if state.failure != nil {
		verdicts.RefusedRevision, verdicts.Fault = c.seen.revision, cutText(faultText(state.failure), faultBytesMax)
	}
	c.reader.report(verdicts, held.id != 0)
}

func differingKeys(before, after *Tree) (keys []string) {
	old := slices.Collect(before.keys.all)
	for kv := range after.keys.all {
		for ; len(old) > 0 && old[0].Key < kv.Key; old = old[1:] {
			keys = append(keys, old[0].Key)
		}
		existed := len(old) > 0 && old[0].Key == kv.Key
		if !existed || old[0].Value != kv.Value {
			keys = append(keys, kv.Key)
		}
		if existed {
			old = old[1:]
		}
	}
	for _, kv := range old {
		keys = append(keys, kv.Key)
	}
	return keys
}

// Value returns the last valid value. All callers share its maps, slices and pointers, so do not change them.
func (c *Config[T]) Value() T { return c.state().valid.Value }

// Invalid returns why the cluster's present value is not used, or nil.
func (c *Config[T]) Invalid() error { return c.state().failure.orNil() }

// Stale is like [Cache.Stale]. A value is also stale if another cluster answers now, and has had no valid tree yet.
func (c *Config[T]) Stale() error {
	err := cmp.Or(c.cache.Stale(), c.copied.Load().orNil())
	if err == nil && c.cache.cluster() != c.state().tree.cluster {
		return invalid("the value of %s is from another cluster; store a valid tree in this one", c.path)
	}
	return err
}

// Close stops the updates. The last value stays readable, even if it is a candidate. The result is always nil.
func (c *Config[T]) Close() error {
	c.cache.Close()
	<-c.running.Done()
	c.reading.Wait()
	c.file.flush()
	return nil
}
