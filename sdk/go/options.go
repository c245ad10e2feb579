// The options of calls. Each constructor returns a type that fits only the calls for which the option makes sense.

package quorate

import (
	"context"
	"time"

	pb "quorate.invalid/quorate/internal/quoratev1"
)

type options struct {
	revision     int64
	serializable bool

	expect     *pb.Expect
	lease      *Lease
	sequential bool
	keepLeases bool
	fence      *Guard
	repeated   *WriteID

	scope pb.WatchCreate_Scope
	ttl   time.Duration

	mode    pb.LockMode
	permits int
	wait    *time.Duration
	owner   string
	delay   time.Duration

	reentrant, atLeastOnce, background bool

	checks                        []*pb.HealthCheck
	health                        func(context.Context) error
	healthInterval, healthTimeout time.Duration
	drain                         *time.Duration

	tags     []string
	zone     string
	onlyZone string

	err error
}

type anyOption interface{ apply(*options) }

type (
	// A ReadOption changes [Client.Get], [Client.Range] or [Client.List].
	ReadOption interface {
		anyOption
		forRead()
	}
	// A PutOption changes [Client.Put].
	PutOption interface {
		anyOption
		forPut()
	}
	// A DeleteOption changes [Client.Delete].
	DeleteOption interface {
		anyOption
		forDelete()
	}
	// A TxnOption changes [Client.Txn].
	TxnOption interface {
		anyOption
		forTxn()
	}
	// A CopyOption changes [Client.Copy] or [Client.Move].
	CopyOption interface {
		anyOption
		forCopy()
	}
	// A WatchOption changes [Client.Watch].
	WatchOption interface {
		anyOption
		forWatch()
	}
	// A LockOption changes [Client.Lock].
	LockOption interface {
		anyOption
		forLock()
	}
	// A CampaignOption changes [Client.Campaign].
	CampaignOption interface {
		anyOption
		forCampaign()
	}
	// A JobOption changes [Client.Once] or [Client.Every].
	JobOption interface {
		anyOption
		forJob()
	}
	// A RegisterOption changes [Client.Register].
	RegisterOption interface {
		anyOption
		forRegister()
	}
	// A ServiceOption changes [Client.Service].
	ServiceOption interface {
		anyOption
		forService()
	}
	// A Precondition makes a put or a delete of one key fail with [ErrPrecondition] unless it holds.
	Precondition interface {
		PutOption
		DeleteOption
	}
)

type option func(*options)

func (f option) apply(o *options) { f(o) }
func (option) forRead()           {}
func (option) forPut()            {}
func (option) forDelete()         {}
func (option) forTxn()            {}
func (option) forCopy()           {}
func (option) forWatch()          {}
func (option) forLock()           {}
func (option) forCampaign()       {}
func (option) forJob()            {}
func (option) forRegister()       {}
func (option) forService()        {}

func collect[O anyOption](opts []O) *options {
	o := new(options)
	for _, opt := range opts {
		opt.apply(o)
	}
	return o
}

func (o *options) require(condition bool, otherwise string) {
	if !condition && o.err == nil {
		o.err = invalid("%s", otherwise)
	}
}

// AtRevision reads the state at a past revision.
func AtRevision(revision int64) ReadOption { return option(func(o *options) { o.revision = revision }) }

// Serializable reads the member's own state. It may be old, but needs no quorum.
func Serializable() ReadOption { return option(func(o *options) { o.serializable = true }) }

func expect(condition *pb.Expect) Precondition {
	return option(func(o *options) {
		o.require(o.expect == nil, "a write takes only one precondition; use a transaction for more")
		o.expect = condition
	})
}

// IfAbsent requires that the key does not exist.
func IfAbsent() Precondition { return expect(&pb.Expect{What: &pb.Expect_Absent{Absent: true}}) }

// IfPresent requires that the key exists.
func IfPresent() Precondition { return expect(&pb.Expect{What: &pb.Expect_Present{Present: true}}) }

// IfRevision requires that the key has this ModRevision.
func IfRevision(revision int64) Precondition {
	return expect(&pb.Expect{What: &pb.Expect_ModRevision{ModRevision: revision}})
}

// OnLease deletes the key when lease ends.
func OnLease(lease *Lease) PutOption {
	return option(func(o *options) {
		o.require(lease != nil, "the lease of OnLease is nil")
		o.lease = lease
	})
}

// Sequential creates a new key in the given directory. Its name is the directory's next sequence number.
func Sequential() PutOption { return option(func(o *options) { o.sequential = true }) }

// KeepLeases gives each copied or moved key the lease of its source.
func KeepLeases() CopyOption { return option(func(o *options) { o.keepLeases = true }) }

// Fenced applies the write only while guard holds its lock. Otherwise the write fails with [ErrLockLost].
func Fenced(guard *Guard) interface {
	PutOption
	DeleteOption
	TxnOption
} {
	return option(func(o *options) {
		o.require(guard != nil, "the guard of Fenced is nil")
		o.fence = guard
	})
}

// Repeat sends a failed write again under its [Error.WriteID]. If the cluster has applied the write, it returns the first
// outcome. The client and all other arguments must be the same. A nil id makes a new write.
func Repeat(id *WriteID) interface {
	PutOption
	DeleteOption
	TxnOption
	CopyOption
} {
	return option(func(o *options) { o.repeated = id })
}

// Subtree selects a path and all paths below it.
func Subtree() interface {
	DeleteOption
	WatchOption
} {
	return option(func(o *options) { o.scope = pb.WatchCreate_SUBTREE })
}

// Children selects the direct children of a path.
func Children() WatchOption { return option(func(o *options) { o.scope = pb.WatchCreate_CHILDREN }) }

// FromRevision starts a watch with the changes of this revision, instead of those after the current one.
func FromRevision(revision int64) WatchOption {
	return option(func(o *options) { o.revision = revision })
}

// TTL sets how long a key lasts, or how long a lock, leadership or instance outlasts its program. By default a key lasts
// for ever, a lock or leadership 10 s, and an instance 15 s.
func TTL(ttl time.Duration) interface {
	PutOption
	LockOption
	CampaignOption
	JobOption
	RegisterOption
} {
	return option(func(o *options) {
		o.require(ttl >= time.Millisecond, "the TTL is "+ttl.String()+"; give a duration such as 10*time.Second")
		o.ttl = ttl
	})
}

// Wait fails with [ErrLockBusy] after this time in the queue. By default the context ends the wait.
// Wait(0) gets only a lock or leadership that is free.
func Wait(limit time.Duration) interface {
	LockOption
	CampaignOption
	JobOption
} {
	return option(func(o *options) { o.wait = &limit })
}

// Shared holds the lock together with other shared holders.
func Shared() LockOption {
	return option(func(o *options) {
		o.require(o.mode != pb.LockMode_PERMIT, "a lock takes either Shared or Permits")
		o.mode = pb.LockMode_SHARED
	})
}

// Permits lets up to n callers hold the lock. All callers must give the same number.
func Permits(n int) LockOption {
	return option(func(o *options) {
		o.require(o.mode != pb.LockMode_SHARED, "a lock takes either Shared or Permits")
		o.require(n >= 1 && n <= 1_000_000, "a lock has 1 to 1 000 000 permits")
		o.mode, o.permits = pb.LockMode_PERMIT, n
	})
}

// Owner names the holder for operators who inspect the lock, and for [Reentrant]. Without it, operators see HOST:PID.
func Owner(name string) LockOption { return option(func(o *options) { o.owner = name }) }

// Reentrant joins a hold that the caller already has. That is the hold of the work to which the context belongs, or this
// client's reentrant hold with the same [Owner]. The guards share one token and one loss. The last Close releases the lock.
func Reentrant() LockOption { return option(func(o *options) { o.reentrant = true }) }

// LockDelay keeps the lock taken for this time after the holder's lease has expired. A release frees it at once.
// The delay protects resources that cannot check tokens from late writes.
func LockDelay(delay time.Duration) LockOption {
	return option(func(o *options) {
		o.require(delay == 0 || delay >= time.Millisecond, "the lock delay is "+delay.String()+"; give a duration such as 10*time.Second")
		o.delay = delay
	})
}

// AtLeastOnce records a slot only after its work has succeeded. After a failure or crash, the next caller runs it again.
// A recorded slot then means success, even after a loss of the lock.
func AtLeastOnce() JobOption { return option(func(o *options) { o.atLeastOnce = true }) }

// Background makes [Client.Register] return at once, in the state [Registering]. See [Registration.Err] for failures.
func Background() RegisterOption { return option(func(o *options) { o.background = true }) }

// Drain sets how long [Registration.Close] and [Client.Close] wait after the removal of the instance. The program serves
// meanwhile, because callers learn of the removal a moment later. The default is 1 s, and 0 means no wait.
func Drain(wait time.Duration) RegisterOption {
	return option(func(o *options) {
		o.require(wait == 0 || wait >= time.Millisecond, "the drain is "+wait.String()+"; give 0, or a duration such as time.Second")
		o.drain = &wait
	})
}

// Tags selects the instances that have all these tags.
func Tags(tags ...string) ServiceOption {
	return option(func(o *options) { o.tags = append(o.tags, tags...) })
}

// PreferZone makes [Service.Pick] choose in this zone while the zone has a live instance.
func PreferZone(zone string) ServiceOption { return option(func(o *options) { o.zone = zone }) }
