package quorate_test

import (
	"fmt"
	"strings"
	"testing"

	"quorate.invalid/quorate"
)

func TestCopyMoveAndHistory(t *testing.T) {
	t.Parallel()
	ctx, q := connect(t)
	first := must(q.Put(ctx, "/tree/a", "first", quorate.Sequential()))
	must(q.Put(ctx, first.Key, "second"))
	wantEqual(t, "the past value", must(q.Get(ctx, first.Key, quorate.AtRevision(first.Revision))).Value, "first")
	wantEqual(t, "the copied keys", must(q.Copy(ctx, "/tree/a", "/tree/b")).Count, 1)
	wantEqual(t, "the moved keys", must(q.Move(ctx, "/tree/a", "/tree/c")).Count, 1)
	var children []quorate.Child
	for child, err := range q.List(ctx, "/tree", quorate.Serializable()) {
		children = append(children, must(child, err))
	}
	wantEqual(t, "the children", fmt.Sprint(children), "[{b false true} {c false true}]")
}

func TestCopyAndMoveKeepLeasesOnlyIfAsked(t *testing.T) {
	t.Parallel()
	ctx, q := connect(t)
	must(q.Put(ctx, "/leased/a", "", quorate.TTL(patience)))
	leaseOf := func(key string) int64 { return must(q.Get(ctx, key)).LeaseID }
	lease := leaseOf("/leased/a")
	wantEqual(t, "the source has a lease", lease != 0, true)
	must(q.Copy(ctx, "/leased/a", "/leased/b"))
	wantEqual(t, "the lease after a copy", leaseOf("/leased/b"), 0)
	must(q.Copy(ctx, "/leased/a", "/leased/c", quorate.KeepLeases()))
	wantEqual(t, "the lease after a copy with KeepLeases", leaseOf("/leased/c"), lease)
	must(q.Move(ctx, "/leased/a", "/leased/d", quorate.KeepLeases()))
	wantEqual(t, "the lease after a move with KeepLeases", leaseOf("/leased/d"), lease)
	must(q.Move(ctx, "/leased/d", "/leased/e"))
	wantEqual(t, "the lease after a move", leaseOf("/leased/e"), 0)
}

func TestIteratorsStopEarlyAndStartAgain(t *testing.T) {
	t.Parallel()
	ctx, q := connect(t)
	must(q.Txn(ctx, quorate.Txn{Then: []quorate.Op{quorate.OpPut("/early/a", ""), quorate.OpPut("/early/b", "")}}))
	keys, seen := q.Range(ctx, "/early/"), ""
	for range 2 {
		for kv, err := range keys {
			seen += must(kv, err).Key
			break
		}
	}
	wantEqual(t, "the keys", seen, "/early/a/early/a")
}

func TestSlowWatchLosesNothing(t *testing.T) {
	t.Parallel()
	ctx, q := connect(t)
	slow, quick := must(q.Watch(ctx, "/slow")), must(q.Watch(ctx, "/slow"))
	// Six such values are more than a watch buffers.
	value := strings.Repeat("x", 1<<20)
	var revisions []int64
	for range 6 {
		must(q.Put(ctx, "/slow", value))
		revisions = append(revisions, must(quick.Next(ctx)).Revision)
	}
	for _, revision := range revisions {
		wantEqual(t, "the revision", must(slow.Next(ctx)).Revision, revision)
	}
	slow.Close()
	wantError(t, errorOf(slow.Next(ctx)), quorate.ErrClosed)
}

func TestTreeNeverChanges(t *testing.T) {
	t.Parallel()
	ctx, q := connect(t)
	must(q.Put(ctx, "/frozen/key", "old"))
	cache := must(q.Cache(ctx, "/frozen"))
	before := cache.Snapshot()
	after := must(cache.WaitUntil(ctx, must(q.Put(ctx, "/frozen/key", "new")).Revision))
	wantEqual(t, "the values", before.Text("/frozen/key")+" "+after.Text("/frozen/key"), "old new")
	cache.Close()
	wantError(t, cache.Err(), quorate.ErrClosed)
	wantEqual(t, "the value after Close", cache.Snapshot().Text("/frozen/key"), "new")
}
