// The keys of a Tree: an AVL tree that never changes. A put or delete copies one path, and shares all other nodes.

package quorate

import (
	"slices"
	"strings"
)

// index is the root of a tree that is ordered by key. Nil is the empty index.
type index struct {
	kv          *KeyValue
	left, right *index
	levels      int32
	count       int32
}

// newIndex takes distinct keys in any order. It needs linear time if they are sorted, as those of a member are.
func newIndex(kvs []*KeyValue) *index {
	slices.SortFunc(kvs, func(a, b *KeyValue) int { return strings.Compare(a.Key, b.Key) })
	return sortedIndex(kvs)
}

func sortedIndex(kvs []*KeyValue) *index {
	if len(kvs) == 0 {
		return nil
	}
	middle := len(kvs) / 2
	return joined(sortedIndex(kvs[:middle]), kvs[middle], sortedIndex(kvs[middle+1:]))
}

func joined(left *index, kv *KeyValue, right *index) *index {
	return &index{kv, left, right, 1 + max(left.height(), right.height()), int32(1 + left.len() + right.len())}
}

// balanced is joined for two sides whose heights differ by at most 2.
func balanced(left *index, kv *KeyValue, right *index) *index {
	switch {
	case left.height() > right.height()+1:
		if inner := left.right; inner.height() > left.left.height() {
			return joined(joined(left.left, left.kv, inner.left), inner.kv, joined(inner.right, kv, right))
		}
		return joined(left.left, left.kv, joined(left.right, kv, right))
	case right.height() > left.height()+1:
		if inner := right.left; inner.height() > right.right.height() {
			return joined(joined(left, kv, inner.left), inner.kv, joined(inner.right, right.kv, right.right))
		}
		return joined(joined(left, kv, right.left), right.kv, right.right)
	}
	return joined(left, kv, right)
}

func (x *index) height() int32 {
	if x == nil {
		return 0
	}
	return x.levels
}

func (x *index) len() int {
	if x == nil {
		return 0
	}
	return int(x.count)
}

// get returns nil for a key that does not exist.
func (x *index) get(key string) *KeyValue {
	for x != nil {
		switch order := strings.Compare(key, x.kv.Key); {
		case order < 0:
			x = x.left
		case order > 0:
			x = x.right
		default:
			return x.kv
		}
	}
	return nil
}

func (x *index) with(kv *KeyValue) *index {
	switch {
	case x == nil:
		return joined(nil, kv, nil)
	case kv.Key < x.kv.Key:
		return balanced(x.left.with(kv), x.kv, x.right)
	case kv.Key > x.kv.Key:
		return balanced(x.left, x.kv, x.right.with(kv))
	}
	return joined(x.left, kv, x.right)
}

func (x *index) without(key string) *index {
	switch {
	case x == nil:
		return nil
	case key < x.kv.Key:
		return balanced(x.left.without(key), x.kv, x.right)
	case key > x.kv.Key:
		return balanced(x.left, x.kv, x.right.without(key))
	case x.right == nil:
		return x.left
	}
	next := x.right
	for next.left != nil {
		next = next.left
	}
	return balanced(x.left, next.kv, x.right.without(next.kv.Key))
}

// all yields the keys in byte order.
func (x *index) all(yield func(*KeyValue) bool) { x.walk(yield) }

func (x *index) walk(yield func(*KeyValue) bool) (more bool) {
	return x == nil || x.left.walk(yield) && yield(x.kv) && x.right.walk(yield)
}
