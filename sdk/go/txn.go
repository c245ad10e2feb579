// Transactions.

package quorate

import (
	"context"
	"slices"

	pb "quorate.invalid/quorate/internal/quoratev1"
)

// Txn runs Then if all conditions of If hold, and Else otherwise. All its changes have one revision.
type Txn struct {
	If         []Compare
	Then, Else []Op
}

// Relation compares a property of a key with an operand.
type Relation string

// The relations of a [Compare].
const (
	Equal    Relation = "="
	NotEqual Relation = "!="
	Greater  Relation = ">"
	Less     Relation = "<"
)

var relations = map[Relation]pb.Compare_Relation{
	Equal: pb.Compare_EQUAL, NotEqual: pb.Compare_NOT_EQUAL, Greater: pb.Compare_GREATER, Less: pb.Compare_LESS,
}

// Compare is a condition of a transaction. A missing key has 0 as its version and revisions.
type Compare struct{ wire *pb.Compare }

func compare(key string, relation Relation, wire *pb.Compare) Compare {
	known, ok := relations[relation]
	if !ok {
		return Compare{}
	}
	wire.Key, wire.Relation = []byte(key), known
	return Compare{wire}
}

// CompareValue compares the value of a key, in byte order. It never holds for a missing key.
func CompareValue(key string, relation Relation, value string) Compare {
	return compare(key, relation, &pb.Compare{Target: &pb.Compare_Value{Value: []byte(value)}})
}

// CompareVersion compares the Version of a key.
func CompareVersion(key string, relation Relation, version int64) Compare {
	return compare(key, relation, &pb.Compare{Target: &pb.Compare_Version{Version: version}})
}

// CompareCreateRevision compares the CreateRevision of a key.
func CompareCreateRevision(key string, relation Relation, revision int64) Compare {
	return compare(key, relation, &pb.Compare{Target: &pb.Compare_CreateRevision{CreateRevision: revision}})
}

// CompareModRevision compares the ModRevision of a key.
func CompareModRevision(key string, relation Relation, revision int64) Compare {
	return compare(key, relation, &pb.Compare{Target: &pb.Compare_ModRevision{ModRevision: revision}})
}

// Op is an operation of a transaction.
type Op struct {
	wire *pb.TxnOp
	err  error
}

// OpGet reads a key.
func OpGet(key string) Op {
	return Op{wire: &pb.TxnOp{Op: &pb.TxnOp_Get{Get: &pb.GetRequest{Key: []byte(key)}}}}
}

// OpPut writes a key, like [Client.Put].
func OpPut(key, value string, opts ...PutOption) Op {
	o := collect(opts)
	return writeOp(&pb.TxnOp{Op: &pb.TxnOp_Put{Put: putRequest(key, value, o)}}, o)
}

// OpDelete removes a key, like [Client.Delete].
func OpDelete(key string, opts ...DeleteOption) Op {
	o := collect(opts)
	return writeOp(&pb.TxnOp{Op: &pb.TxnOp_Delete{Delete: deleteRequest(key, o)}}, o)
}

func writeOp(wire *pb.TxnOp, o *options) Op {
	o.require(o.fence == nil && o.repeated == nil, "Fenced and Repeat apply to a whole transaction; pass them to Txn")
	return Op{wire, o.err}
}

// TxnResult is the outcome of a transaction.
type TxnResult struct {
	Succeeded bool       // Then ran, and not Else.
	Revision  int64      // The revision of the store after the transaction.
	Results   []OpResult // One for each operation that ran.
	// Replayed means that an earlier attempt was applied, but its answer was lost. The results then have no KV, even if
	// the key exists. Read it with [AtRevision].
	Replayed bool
}

// OpResult is the outcome of one operation.
type OpResult struct {
	KV      *KeyValue // Of [OpGet]. Nil if the key does not exist.
	Key     string    // Of [OpPut]. With [Sequential], this is the new name.
	Deleted int64     // Of [OpDelete]: the number of keys.
}

// Txn runs a transaction. A condition that does not hold is not an error: see [TxnResult.Succeeded].
func (c *Client) Txn(ctx context.Context, txn Txn, opts ...TxnOption) (TxnResult, error) {
	o := collect(opts)
	in, out := &pb.TxnRequest{Fence: o.fence.wire()}, new(pb.TxnResponse)
	for _, each := range txn.If {
		o.require(each.wire != nil, "a condition is empty, or its relation is not one of =, !=, > and <")
		in.Compares = append(in.Compares, each.wire)
	}
	var ops []*pb.TxnOp
	for _, op := range slices.Concat(txn.Then, txn.Else) {
		if op.err != nil {
			return TxnResult{}, op.err
		}
		o.require(op.wire != nil, "an operation is empty; make it with OpGet, OpPut or OpDelete")
		ops = append(ops, op.wire)
	}
	in.Then, in.Otherwise = ops[:len(txn.Then)], ops[len(txn.Then):]
	if err := c.writeKeys(ctx, o, pb.Kv_Txn_FullMethodName, in, &in.Id, out); err != nil {
		return TxnResult{}, err
	}
	result := TxnResult{Succeeded: out.Succeeded, Revision: out.Header.GetRevision(), Replayed: out.Replayed}
	for _, each := range out.Responses {
		result.Results = append(result.Results, OpResult{
			KV:      optionalKeyValue(each.GetGet().GetKv()),
			Key:     string(each.GetPut().GetKey()),
			Deleted: each.GetDelete().GetDeleted(),
		})
	}
	return result, nil
}
