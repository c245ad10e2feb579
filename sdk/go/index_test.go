package quorate

import (
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"testing"

	pb "quorate.invalid/quorate/internal/quoratev1"
)

func isBalanced(x *index) bool {
	if x == nil {
		return true
	}
	left, right := x.left.height(), x.right.height()
	return x.levels == 1+max(left, right) && max(left-right, right-left) <= 1 && isBalanced(x.left) && isBalanced(x.right)
}

func TestEachVersionOfAnIndexEqualsItsMap(t *testing.T) {
	random, model := rand.New(rand.NewPCG(1, 2)), map[string]*KeyValue{}
	var (
		x        *index
		versions []*index
		models   []map[string]*KeyValue
	)
	for step := range 1500 {
		// The index grows and shrinks in turns.
		if key := strconv.Itoa(random.IntN(100)); random.IntN(4) == 0 == (step/300%2 == 0) {
			delete(model, key)
			x = x.without(key)
		} else {
			model[key] = &KeyValue{Key: key}
			x = x.with(model[key])
		}
		if step%400 == 0 {
			x = newIndex(slices.Collect(maps.Values(model)))
		}
		versions, models = append(versions, x), append(models, maps.Clone(model))
	}
	for step, x := range versions {
		var want []*KeyValue
		for _, key := range slices.Sorted(maps.Keys(models[step])) {
			want = append(want, models[step][key])
		}
		key := strconv.Itoa(step % 100)
		if !slices.Equal(slices.Collect(x.all), want) || x.len() != len(want) || x.get(key) != models[step][key] || !isBalanced(x) {
			t.Fatalf("the index is wrong after step %d", step)
		}
	}
}

func TestASnapshotSharesTheUnchangedKeys(t *testing.T) {
	cache, loaded := new(Cache), update{snapshot: true}
	for i := range 1000 {
		loaded.events = append(loaded.events, &pb.Event{Kv: &pb.KeyValue{Key: []byte(strconv.Itoa(i))}})
	}
	cache.apply(loaded)
	before := cache.Snapshot().keys
	cache.apply(update{events: loaded.events[:1]})
	if after := cache.Snapshot().keys; after.left == before.left || after.right != before.right {
		t.Error("a change of the first key must copy only the path to it")
	}
}

func TestDifferingKeysAreInOrder(t *testing.T) {
	before := &Tree{keys: newIndex([]*KeyValue{{Key: "a"}, {Key: "c"}, {Key: "d"}, {Key: "e"}, {Key: "g"}})}
	after := &Tree{keys: newIndex([]*KeyValue{{Key: "b"}, {Key: "c", Version: 2}, {Key: "e", Value: "new"}, {Key: "f"}})}
	want := []string{"a", "b", "d", "e", "f", "g"}
	if forth, back := differingKeys(before, after), differingKeys(after, before); !slices.Equal(forth, want) || !slices.Equal(back, want) {
		t.Errorf("got %v and %v, want %v", forth, back, want)
	}
}
