// Package quoratekoanf is a provider for koanf (github.com/knadh/koanf/v2). It does not import koanf.
package quoratekoanf

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"

	"quorate.invalid/quorate"
)

// Provider offers a subtree as nested fields, or one key as a document for a parser. It reads from memory.
type Provider struct {
	path   string
	sealed []string // The keys that stay sealed, with the keys below them.
	trees  *quorate.Config[*values]
	read   atomic.Pointer[values] // The last ones that koanf has got.
}

// values has the opened keys of one tree, in byte order.
type values []quorate.KeyValue

// An Option changes [New].
type Option func(*Provider)

// KeepSealed gives koanf the stored text of these keys, and of the keys below them. They need no identity.
// A name that does not begin with "/" is relative to the path of the provider, such as "db/password".
func KeepSealed(keys ...string) Option {
	return func(p *Provider) {
		for _, key := range keys {
			if !strings.HasPrefix(key, "/") {
				key = folder(p.path) + key
			}
			p.sealed = append(p.sealed, key)
		}
	}
}

func folder(key string) string { return strings.TrimSuffix(key, "/") + "/" }

// New loads path, like [quorate.ParseConfig]. It opens all sealed values, because koanf has no types that could ask for some.
// Under "quorate exec --identity", it leaves out the values that exec has opened: see [quorate.Tree.WithoutOpenedByExec].
func New(ctx context.Context, client *quorate.Client, path string, opts ...Option) (_ *Provider, err error) {
	p := &Provider{path: path}
	for _, opt := range opts {
		opt(p)
	}
	if p.trees, err = quorate.ParseConfig(ctx, client, path, p.open); err != nil {
		return nil, err
	}
	p.read.Store(p.trees.Value())
	return p, nil
}

func (p *Provider) open(tree *quorate.Tree) (*values, error) {
	var opened values
	bound := tree.WithoutOpenedByExec()
	for kv := range tree.Sealed().All() {
		exists := true
		if !slices.ContainsFunc(p.sealed, func(key string) bool { return strings.HasPrefix(folder(kv.Key), folder(key)) }) {
			kv, exists = bound.Get(kv.Key)
		}
		if exists {
			opened = append(opened, kv)
		}
	}
	return &opened, nil
}

func (p *Provider) values() values {
	present := p.trees.Value()
	p.read.Store(present)
	return *present
}

// Read returns the keys below the path as nested maps of strings. A key that is also a directory is left out.
func (p *Provider) Read() (map[string]any, error) {
	root := map[string]any{}
	// A key comes before the keys below it, which then replace it.
	for _, kv := range p.values() {
		relative, isBelow := strings.CutPrefix(kv.Key, folder(p.path))
		if isFolder := kv.Value == "" && strings.HasSuffix(kv.Key, "/"); isFolder || !isBelow {
			continue
		}
		at, names := root, strings.Split(relative, "/")
		for _, name := range names[:len(names)-1] {
			if _, isMap := at[name].(map[string]any); !isMap {
				at[name] = map[string]any{}
			}
			at = at[name].(map[string]any)
		}
		at[names[len(names)-1]] = text(kv)
	}
	return root, nil
}

// ReadBytes returns the value of the path's own key.
func (p *Provider) ReadBytes() ([]byte, error) {
	for _, kv := range p.values() {
		if kv.Key == p.path {
			return []byte(text(kv)), nil
		}
	}
	return nil, fmt.Errorf("quoratekoanf: %w: %s; load a subtree without a parser", quorate.ErrKeyNotFound, p.path)
}

func text(kv quorate.KeyValue) string { return strings.TrimPrefix(kv.Value, "\uFEFF") }

// Watch calls changed after each change since the last read, in a goroutine that ends at Close. The event is the []string
// of the changed keys. Load the provider into a new Koanf then, because Load removes no keys. All errors are nil.
// A panic refuses a candidate, as in [quorate.Config.OnChange].
func (p *Provider) Watch(changed func(event any, err error)) error {
	known := p.read.Load()
	p.trees.OnChange(func(update quorate.ConfigUpdate[*values]) {
		if update.Value != known {
			known = update.Value // The first values come again after a candidate.
			changed(update.Keys, nil)
		}
	})
	return nil
}

// Refuse is like [quorate.Config.Refuse].
func (p *Provider) Refuse(reason string) { p.trees.Refuse(reason) }

// Stale is like [quorate.Cache.Stale].
func (p *Provider) Stale() error { return p.trees.Stale() }

// Close stops the updates. The result is always nil.
func (p *Provider) Close() error { return p.trees.Close() }
