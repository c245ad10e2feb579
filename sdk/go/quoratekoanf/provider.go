// Package quoratekoanf is a provider for koanf (github.com/knadh/koanf/v2). It does not import koanf.
package quoratekoanf

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"

	"quorate.invalid/quorate"
)

// Provider offers a subtree as nested fields, or one key as a document for a parser. It reads from memory.
type Provider struct {
	path  string
	trees *quorate.Config[*quorate.Tree]
	read  atomic.Pointer[quorate.Tree] // The last tree that koanf has got.
}

// New loads path, like [quorate.ParseConfig].
func New(ctx context.Context, client *quorate.Client, path string) (*Provider, error) {
	trees, err := quorate.ParseConfig(ctx, client, path, func(tree *quorate.Tree) (*quorate.Tree, error) { return tree, nil })
	if err != nil {
		return nil, err
	}
	p := &Provider{path: path, trees: trees}
	p.read.Store(trees.Value())
	return p, nil
}

func (p *Provider) tree() *quorate.Tree {
	tree := p.trees.Value()
	p.read.Store(tree)
	return tree
}

// Read returns the keys below the path as nested maps of strings. A key that is also a directory is left out.
func (p *Provider) Read() (map[string]any, error) {
	root := map[string]any{}
	// A key comes before the keys below it, which then replace it.
	for kv := range p.tree().All() {
		relative, isBelow := strings.CutPrefix(kv.Key, strings.TrimSuffix(p.path, "/")+"/")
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
	kv, exists := p.tree().Get(p.path)
	if !exists {
		return nil, fmt.Errorf("quoratekoanf: %w: %s; load a subtree without a parser", quorate.ErrKeyNotFound, p.path)
	}
	return []byte(text(kv)), nil
}

func text(kv quorate.KeyValue) string { return strings.TrimPrefix(kv.Value, "\uFEFF") }

// Watch calls changed after each change since the last read, in a goroutine that ends at Close. The event is the []string
// of the changed keys. Load the provider into a new Koanf then, because Load removes no keys. All errors are nil.
// A panic refuses a candidate, as in [quorate.Config.OnChange].
func (p *Provider) Watch(changed func(event any, err error)) error {
	known := p.read.Load()
	p.trees.OnChange(func(update quorate.ConfigUpdate[*quorate.Tree]) {
		if update.Value != known {
			known = update.Value // The first tree comes again after a candidate.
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
