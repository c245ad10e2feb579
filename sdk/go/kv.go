// Keys and directories.

package quorate

import (
	"context"
	"iter"
	"time"

	"google.golang.org/protobuf/proto"

	pb "quorate.invalid/quorate/internal/quoratev1"
)

// KeyValue is one version of a key.
type KeyValue struct {
	Key            string
	Value          string
	CreateRevision int64     // The revision that created the key.
	ModRevision    int64     // The revision that wrote it last.
	Version        int64     // The number of writes since the key was created, from 1.
	LeaseID        int64     // 0 without a lease.
	Modified       time.Time // The leader's clock at the last write.
}

func keyValue(kv *pb.KeyValue) KeyValue {
	result := KeyValue{
		Key: string(kv.GetKey()), Value: string(kv.GetValue()), Version: kv.GetVersion(), LeaseID: kv.GetLeaseId(),
		CreateRevision: kv.GetCreateRevision(), ModRevision: kv.GetModRevision(),
	}
	if ms := kv.GetModifiedUnixMs(); ms != 0 {
		result.Modified = time.UnixMilli(ms)
	}
	return result
}

func optionalKeyValue(kv *pb.KeyValue) *KeyValue {
	if kv == nil {
		return nil
	}
	result := keyValue(kv)
	return &result
}

// WriteResult is the outcome of a put, delete, copy or move.
type WriteResult struct {
	Revision int64  // The revision of the store after the write.
	Key      string // The key of a put. With [Sequential], this is the new name.
	Count    int64  // The number of deleted, copied or moved keys.
}

// Get returns a key, or [ErrKeyNotFound].
func (c *Client) Get(ctx context.Context, key string, opts ...ReadOption) (KeyValue, error) {
	o := collect(opts)
	var out pb.GetResponse
	in := &pb.GetRequest{Key: []byte(key), Revision: o.revision, Read: &pb.ReadOptions{Serializable: o.serializable}}
	if err := c.read(ctx, pb.Kv_Get_FullMethodName, in, &out); err != nil {
		return KeyValue{}, err
	}
	if out.Kv == nil {
		return KeyValue{}, newError(FixRequest, ErrKeyNotFound, "the key %q does not exist", key)
	}
	return keyValue(out.Kv), nil
}

// Put writes a key. A key such as "/config/db" is also a path, and its parent directories are created as needed.
func (c *Client) Put(ctx context.Context, key, value string, opts ...PutOption) (WriteResult, error) {
	o := collect(opts)
	in, out := putRequest(key, value, o), new(pb.PutResponse)
	in.Fence = o.fence.wire()
	if err := c.writeKeys(ctx, o, pb.Kv_Put_FullMethodName, in, &in.Id, out); err != nil {
		return WriteResult{}, err
	}
	return WriteResult{Revision: out.Header.GetRevision(), Key: string(out.Key)}, nil
}

func putRequest(key, value string, o *options) *pb.PutRequest {
	in := &pb.PutRequest{Key: []byte(key), Value: []byte(value), Expect: o.expect, Sequential: o.sequential}
	o.require(o.lease == nil || o.ttl == 0, "a put takes either OnLease or TTL")
	if o.lease != nil {
		in.Owner = &pb.PutRequest_LeaseId{LeaseId: o.lease.ID()}
	} else if o.ttl > 0 {
		in.Owner = &pb.PutRequest_TtlMs{TtlMs: milliseconds(o.ttl)}
	}
	return in
}

// Delete removes a key, or with [Subtree] up to 10 000 keys. A key that does not exist is not an error.
func (c *Client) Delete(ctx context.Context, key string, opts ...DeleteOption) (WriteResult, error) {
	o := collect(opts)
	in, out := deleteRequest(key, o), new(pb.DeleteResponse)
	in.Fence = o.fence.wire()
	if err := c.writeKeys(ctx, o, pb.Kv_Delete_FullMethodName, in, &in.Id, out); err != nil {
		return WriteResult{}, err
	}
	return WriteResult{Revision: out.Header.GetRevision(), Count: out.Deleted}, nil
}

func deleteRequest(key string, o *options) *pb.DeleteRequest {
	in := &pb.DeleteRequest{Key: []byte(key), Expect: o.expect}
	if o.scope == pb.WatchCreate_SUBTREE {
		in.Scope = pb.DeleteRequest_SUBTREE
	}
	return in
}

// Copy copies a path and all paths below it, up to 10 000 keys, in one revision. The destination must not exist.
// The copies have no leases, unless you pass [KeepLeases].
func (c *Client) Copy(ctx context.Context, from, to string, opts ...CopyOption) (WriteResult, error) {
	o := collect(opts)
	in, out := &pb.CopyRequest{From: from, To: to, KeepLeases: o.keepLeases}, new(pb.CopyResponse)
	if err := c.writeKeys(ctx, o, pb.Kv_Copy_FullMethodName, in, &in.Id, out); err != nil {
		return WriteResult{}, err
	}
	return WriteResult{Revision: out.Header.GetRevision(), Count: out.Copied}, nil
}

// Move is like [Client.Copy], but deletes the source in the same revision.
// The moved keys lose their leases, unless you pass [KeepLeases].
func (c *Client) Move(ctx context.Context, from, to string, opts ...CopyOption) (WriteResult, error) {
	o := collect(opts)
	in, out := &pb.MoveRequest{From: from, To: to, KeepLeases: o.keepLeases}, new(pb.MoveResponse)
	if err := c.writeKeys(ctx, o, pb.Kv_Move_FullMethodName, in, &in.Id, out); err != nil {
		return WriteResult{}, err
	}
	return WriteResult{Revision: out.Header.GetRevision(), Count: out.Moved}, nil
}

func (c *Client) writeKeys(ctx context.Context, o *options, method string, in proto.Message, slot **pb.WriteId, out writeResponse) error {
	if o.err != nil {
		return o.err
	}
	// A repeated write goes to the cluster even after a loss, because only the cluster knows the first outcome.
	if o.fence != nil && o.repeated == nil {
		if err := o.fence.checkFence(); err != nil {
			return err
		}
	}
	failure := c.write(ctx, o.repeated, method, in, slot, out)
	if failure != nil && failure.Reason == ErrLockLost && o.fence != nil {
		o.fence.renewal.lose("the cluster has refused its fence")
	}
	return failure.orNil()
}

// Range yields the keys that start with prefix, in byte order. It reads pages as needed, all at one revision.
// An error is the last item.
func (c *Client) Range(ctx context.Context, prefix string, opts ...ReadOption) iter.Seq2[KeyValue, error] {
	o := collect(opts)
	return func(yield func(KeyValue, error) bool) {
		in := &pb.RangeRequest{Start: []byte(prefix), End: prefixEnd(prefix), Revision: o.revision}
		in.Read = &pb.ReadOptions{Serializable: o.serializable}
		for {
			var page pb.RangeResponse
			if err := c.read(ctx, pb.Kv_Range_FullMethodName, in, &page); err != nil {
				yield(KeyValue{}, err)
				return
			}
			for _, kv := range page.Kvs {
				if !yield(keyValue(kv), nil) {
					return
				}
			}
			if !page.More || len(page.Kvs) == 0 {
				return
			}
			if in.Revision == 0 {
				in.Revision = page.Header.GetRevision()
			}
			in.Start, in.Read.MinRevision = append(page.Kvs[len(page.Kvs)-1].Key, 0), in.Revision
		}
	}
}

// prefixEnd returns the first key after all keys with this prefix, or nil if there is none.
func prefixEnd(prefix string) []byte {
	for end := []byte(prefix); len(end) > 0; end = end[:len(end)-1] {
		if last := &end[len(end)-1]; *last < 0xff {
			*last++
			return end
		}
	}
	return nil
}

// Child is an entry of a directory. It is a key, a directory, or both.
type Child struct {
	Name        string // The last segment of the path.
	IsKey       bool
	IsDirectory bool
}

// List yields the direct children of a directory, in byte order. It reads pages as needed, all at one revision.
// An error is the last item.
func (c *Client) List(ctx context.Context, path string, opts ...ReadOption) iter.Seq2[Child, error] {
	o := collect(opts)
	return func(yield func(Child, error) bool) {
		in := &pb.ListRequest{Path: path, Revision: o.revision, Read: &pb.ReadOptions{Serializable: o.serializable}}
		for {
			var page pb.ListResponse
			if err := c.read(ctx, pb.Kv_List_FullMethodName, in, &page); err != nil {
				yield(Child{}, err)
				return
			}
			for _, child := range page.Children {
				if !yield(Child{Name: child.Name, IsKey: child.IsKey, IsDirectory: child.IsDirectory}, nil) {
					return
				}
			}
			if len(page.NextCursor) == 0 {
				return
			}
			in.Cursor, in.Read.MinRevision = page.NextCursor, page.Header.GetRevision()
		}
	}
}
