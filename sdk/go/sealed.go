// Sealed values in typed configurations.
//
// A value is opened only when a field binds it, or a parser reads it. The tree itself keeps the sealed text, and so do the
// copies on disk. Plain values live only as long as the parsed value that they belong to.

package quorate

import (
	"encoding"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"reflect"
	"slices"
	"strings"
	"sync"
	"time"

	"quorate.invalid/quorate/internal/sealed"
)

// A stored value whose key is missing is tried again after this time. Kubernetes may update the identity file after the value.
const reopenPause = 2 * time.Second

// hiddenText follows the type of an error or a panic of the program.
const hiddenText = "whose text is hidden because it may quote a sealed value"

// SealedText is the type of a field that gets the stored text unchanged, whether it is sealed or not. It needs no identity.
type SealedText string

var sealedTextType = reflect.TypeFor[SealedText]()

// opened returns the node that a target of type t reads. n stays sealed, because another field may ask for that text.
func (n *node) opened(t reflect.Type) (*node, error) {
	for t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	if n.isOpened || t == sealedTextType || !sealed.IsWhole(n.text) {
		return n, nil
	}
	text, err := n.opener.Open(n.text)
	if err != nil {
		return nil, n.wrong("%v", err)
	}
	plain := *n
	plain.text, plain.json, plain.isOpened, plain.isSecret = text, nil, true, true
	if n.json != nil && t.Kind() == reflect.String {
		plain.json, _ = json.Marshal(text) // A string always has a JSON form.
	}
	return &plain, nil
}

// markChildren also marks the keys below an opened document, because they get its members too.
func (n *node) markChildren() {
	for _, child := range n.children {
		child.isSecret = n.isSecret
	}
}

// openedLeaf opens the strings of a document that target takes as a whole. It refuses any other sealed text.
func (n *node) openedLeaf(target reflect.Value) (*node, error) {
	if target.Type() == sealedTextType {
		return n, nil
	}
	if !n.takesJSON(target) {
		if sealed.HasMark(n.text) {
			return nil, n.wrong("%v", sealed.ErrEmbedded)
		}
		return n, nil
	}
	source := n.text
	if n.json != nil {
		source = string(n.json)
	}
	document, err := n.opener.OpenStrings(source)
	if err != nil {
		return nil, n.wrong("%v", err)
	}
	if n.json != nil {
		return (&node{key: n.key}).setJSON([]byte(document)), nil
	}
	return &node{key: n.key, text: document, hasText: true}, nil
}

func (n *node) takesJSON(target reflect.Value) bool {
	switch target.Addr().Interface().(type) {
	case encoding.TextUnmarshaler:
		return false
	case json.Unmarshaler:
		return true
	case *any:
		return n.json != nil
	}
	return target.Kind() == reflect.Array || target.Kind() == reflect.Map
}

// unsealer opens the values of the tree that a parser gets. The program may keep that tree.
type unsealer struct {
	client *Client

	mu       sync.Mutex
	opener   *sealed.Opener
	failure  error // The first one during the parse.
	isParsed bool
}

// open returns "" for a value that does not open, because the sealed text is not the value.
func (u *unsealer) open(kv KeyValue) (text string) {
	u.mu.Lock()
	defer u.mu.Unlock()
	var err error
	if text = kv.Value; sealed.IsWhole(text) {
		text, err = u.opener.Open(text)
	}
	if err == nil {
		text, err = u.opener.OpenStrings(text)
	}
	switch {
	case err == nil:
		u.noteOpened()
		return text
	case u.isParsed:
		u.client.logger.Warn("quorate: a value that the parser has not read does not open", "key", kv.Key, "cause", err)
	case u.failure == nil:
		u.failure = decodeError(kv.Key + " " + err.Error())
	}
	return ""
}

func (u *unsealer) noteOpened() {
	if u.opener.HasOpened() {
		u.client.hasOpened.Store(true)
	}
}

// finish returns the verdict on a parse that has ended with err. It drops an error that may quote a plain value.
func (u *unsealer) finish(err error) error {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.isParsed = true
	u.opener.Detach()
	u.noteOpened()
	var own decodeError
	switch {
	case u.failure != nil:
		return u.failure
	case err == nil || !u.opener.HasOpened():
		return err
	case errors.As(err, &own):
		return own
	}
	return fmt.Errorf("%s with a %T, %s", unexplainedFault, err, hiddenText)
}

// concealed returns the form in which an error of the program may be logged or stored.
// An [Error] is no exception, because a program can build one, and because it quotes the cause of a cancelled context.
func (c *Client) concealed(err error) error {
	if err == nil || err == errPanicked || !c.hasOpened.Load() {
		return err
	}
	return fmt.Errorf("%T, %s", err, hiddenText)
}

// reopen judges the last tree again, because its key may have reached the identity file.
func (c *Config[T]) reopen() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.reopening == nil { // A change or Close came while this call waited for the lock.
		return
	}
	state := c.state()
	known := state.failure
	if state.refused, state.failure = c.judgeTree(false, known); state.failure == known {
		return
	}
	c.judgeCandidate()
	if c.publish(state); state.failure == nil {
		c.file.touch()
	}
}

func (c *Config[T]) stopReopening() {
	if c.reopening != nil {
		c.reopening.Stop()
		c.reopening = nil
	}
}

// Sealed returns the tree with the stored texts. It differs only for the tree that a parser of [ParseConfig] gets.
func (t *Tree) Sealed() *Tree {
	stored := *t
	stored.unsealer = nil
	return &stored
}

// WithoutOpenedByExec is for a parser of [ParseConfig] that reads all keys. It leaves out the sealed keys and fields of JSON
// that "quorate exec --identity" has opened, and has given to the program as variables.
//
// Those are the ones at or below the paths in QUORATE_OPENED_PATHS. If the client has an identity, the tree stays whole.
func (t *Tree) WithoutOpenedByExec() *Tree {
	if t.unsealer == nil || len(t.unsealer.client.openedPaths) == 0 {
		return t
	}
	rest := *t
	for stored := range t.keys.all {
		hasKey := func(path string) bool { return strings.HasPrefix(stored.Key+"/", strings.TrimSuffix(path, "/")+"/") }
		if !slices.ContainsFunc(t.unsealer.client.openedPaths, hasKey) {
			continue
		}
		kv, remains := *stored, false
		if kv.Value, remains = sealed.LeaveOut(kv.Value); remains {
			rest.keys = rest.keys.with(&kv)
		} else {
			rest.keys = rest.keys.without(kv.Key)
		}
	}
	return &rest
}

// String shows no value, because a value may have been sealed.
func (c *Config[T]) String() string { return "the configuration at " + c.path }

// GoString is [Config.String].
func (c *Config[T]) GoString() string { return c.String() }

// String shows no value, because a value may have been sealed.
func (u ConfigUpdate[T]) String() string {
	return fmt.Sprintf("a change of %q at revision %d", u.Keys, u.Revision)
}

// GoString is [ConfigUpdate.String].
func (u ConfigUpdate[T]) GoString() string { return u.String() }

// LogValue is [ConfigUpdate.String], also for a handler that writes JSON.
func (u ConfigUpdate[T]) LogValue() slog.Value { return slog.StringValue(u.String()) }
