// The error type, and its conversion from a gRPC status.

package quorate

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	pb "quorate.invalid/quorate/internal/quoratev1"
)

// Kind says what the caller should do about an [Error].
type Kind string

// The kinds of errors.
const (
	Retry       Kind = "retry"         // Nothing was written, and the cause is temporary.
	RetrySameID Kind = "retry_same_id" // The write may have been applied. Use [Repeat], or read first.
	FixRequest  Kind = "fix_request"   // Change the request, or read again the data that it was based on.
	Reacquire   Kind = "reacquire"     // The lease, lock or leadership is lost. Stop the work that it protects.
	GiveUp      Kind = "give_up"       // Neither waiting nor another request helps.
)

// Happened says whether a failed write was applied.
type Happened string

// The outcomes of a failed write.
const (
	HappenedNo      Happened = "no"
	HappenedYes     Happened = "yes"
	HappenedUnknown Happened = "unknown"
)

// Reason is the cause of a refusal. Test for one with [errors.Is]. A newer member may give reasons not listed here.
type Reason string

// The reasons that programs usually handle.
const (
	ErrInvalidArgument  Reason = "INVALID_ARGUMENT"   // The request or a setting is wrong.
	ErrFutureRevision   Reason = "FUTURE_REVISION"    // The revision does not exist yet.
	ErrCompacted        Reason = "COMPACTED"          // The revision is compacted, or belongs to a replaced cluster.
	ErrLeaseNotFound    Reason = "LEASE_NOT_FOUND"    // The lease has ended, or may have ended.
	ErrKeyNotFound      Reason = "KEY_NOT_FOUND"      // The key does not exist.
	ErrPrecondition     Reason = "PRECONDITION"       // A condition such as [IfAbsent] did not hold.
	ErrNoQuorum         Reason = "NO_QUORUM"          // The member reaches no leader or no quorum.
	ErrRequestExpired   Reason = "REQUEST_EXPIRED"    // The cluster has forgotten the write id. Read before you write.
	ErrOverloaded       Reason = "OVERLOADED"         // The member has too many requests.
	ErrDiskSpace        Reason = "DISK_SPACE"         // Disk space is short. Deletes and reads still work.
	ErrDeadline         Reason = "DEADLINE"           // The member could not answer in time.
	ErrShuttingDown     Reason = "SHUTTING_DOWN"      // The member is shutting down.
	ErrMemberFailed     Reason = "MEMBER_FAILED"      // The member cannot answer, for example after a disk failure.
	ErrTooLarge         Reason = "TOO_LARGE"          // The request is too large, or changes too many keys.
	ErrUnimplemented    Reason = "UNIMPLEMENTED"      // The server is too old, or is not a member.
	ErrLockBusy         Reason = "LOCK_BUSY"          // The lock had other holders until the end of the [Wait].
	ErrLockLost         Reason = "LOCK_LOST"          // The lock or leadership has ended, or may have ended.
	ErrLockConflict     Reason = "LOCK_CONFLICT"      // The request does not fit the lock, as with other [Permits].
	ErrInstanceNotFound Reason = "INSTANCE_NOT_FOUND" // There is no such instance.
	ErrInstanceExists   Reason = "INSTANCE_EXISTS"    // Another live registration has the id.
	ErrUnauthenticated  Reason = "UNAUTHENTICATED"    // The credentials are missing or wrong.
	ErrPermissionDenied Reason = "PERMISSION_DENIED"  // The user or token lacks a right.
	ErrRule             Reason = "RULE"               // A rule of the subtree refuses the change.
)

// Error returns the name of the reason.
func (r Reason) Error() string { return string(r) }

// ErrClosed is the cause of an [Error] from a client, guard or other object that was closed.
var ErrClosed = errors.New("closed")

// Error describes a failure. [errors.Is] matches its [Reason], [ErrClosed], and the error and cause of an ended
// context. The client's own timeout matches [context.DeadlineExceeded].
type Error struct {
	Kind     Kind     // What the caller should do.
	Reason   Reason   // Empty if no member has answered.
	Happened Happened // Always [HappenedNo] for a read.
	WriteID  *WriteID // For [Repeat]. Nil unless the call was a write of keys that is worth repeating.
	Message  string   // The cause, for people.

	CompactRevision int64 // With [ErrCompacted]: the oldest readable revision.
	ModRevision     int64 // With [ErrPrecondition]: the key's present ModRevision, or 0 if it does not exist.

	causes     []error
	temporary  bool // Another attempt may succeed.
	decisive   bool // The answer also settles the outcome of earlier attempts.
	fault      fault
	retryAfter time.Duration
}

// fault says what an error shows about its endpoint.
type fault int

const (
	faultNone     fault = iota
	faultSlow           // An answer is late.
	faultNoQuorum       // The member answers, but cannot serve now.
	faultBroken         // The connection or the member has failed.
	faultUnusable       // Waiting does not help: the certificate is wrong, or the member is too old.
)

// Error returns the message, which also says if the write may have been applied.
func (e *Error) Error() string {
	if e.Happened == HappenedUnknown {
		return "quorate: " + e.Message + " (the write may have been applied)"
	}
	return "quorate: " + e.Message
}

// Is reports whether target is the reason of the error.
func (e *Error) Is(target error) bool { return e.Reason != "" && target == e.Reason }

// Unwrap returns the causes of the error.
func (e *Error) Unwrap() []error { return e.causes }

// orNil keeps a nil pointer from becoming an error that is not nil.
func (e *Error) orNil() error {
	if e == nil {
		return nil
	}
	return e
}

// withOutcome returns a copy that has this outcome, and a kind that fits it.
func (e *Error) withOutcome(happened Happened) *Error {
	changed := *e
	changed.Happened = happened
	switch {
	case happened == HappenedNo && e.Kind == RetrySameID:
		changed.Kind = Retry
	case happened != HappenedNo && (e.Kind == Retry || e.Kind == FixRequest || e.fault == faultUnusable):
		changed.Kind = RetrySameID
	}
	return &changed
}

func newError(kind Kind, reason Reason, format string, args ...any) *Error {
	return &Error{Kind: kind, Reason: reason, Happened: HappenedNo, Message: fmt.Sprintf(format, args...)}
}

func invalid(format string, args ...any) *Error {
	return newError(FixRequest, ErrInvalidArgument, format, args...)
}

func closedError(what string) *Error {
	e := newError(GiveUp, "", "the %s is closed", what)
	e.causes = []error{ErrClosed}
	return e
}

func unanswered(blame fault, format string, args ...any) *Error {
	e := newError(RetrySameID, "", format, args...)
	e.Happened, e.temporary, e.fault = HappenedUnknown, true, blame
	return e
}

func unusable(reason Reason, format string, args ...any) *Error {
	e := newError(GiveUp, reason, format, args...)
	e.temporary, e.fault = true, faultUnusable
	return e
}

// stopped describes a call that ran out of time or was cancelled. last is its last failure, if it had one.
func stopped(ctx context.Context, last *Error) *Error {
	e := newError(Retry, "", "the call timed out")
	e.causes = []error{context.DeadlineExceeded}
	if ctx.Err() != nil {
		cause := context.Cause(ctx)
		e.Message = "the call was stopped: " + strings.TrimPrefix(cause.Error(), "quorate: ")
		e.causes = []error{ctx.Err(), cause}
		if loss, ok := cause.(*Error); ok && loss.Kind == Reacquire {
			e.Kind = Reacquire // ctx is that of a guard or lease.
		}
	}
	if last != nil && !errors.Is(ctx.Err(), context.Canceled) {
		e.Reason = last.Reason
		e.Message += ": " + last.Message
	}
	return e
}

var kindOfAction = map[pb.ErrorDetail_Action]Kind{
	pb.ErrorDetail_RETRY:         Retry,
	pb.ErrorDetail_RETRY_SAME_ID: RetrySameID,
	pb.ErrorDetail_FIX_REQUEST:   FixRequest,
	pb.ErrorDetail_REACQUIRE:     Reacquire,
}

func fromDetail(detail *pb.ErrorDetail, message string) *Error {
	kind, known := kindOfAction[detail.Action]
	if !known {
		kind = GiveUp
	}
	e := newError(kind, Reason(detail.Kind.String()), "%s", message)
	e.Happened = Happened(strings.ToLower(detail.Happened.String()))
	e.CompactRevision, e.ModRevision = detail.CompactRevision, detail.CurrentModRevision
	e.retryAfter = time.Duration(detail.RetryAfterMs) * time.Millisecond
	switch e.Reason {
	case ErrNoQuorum:
		e.temporary, e.fault = true, faultNoQuorum
	case ErrDeadline:
		e.temporary, e.fault = true, faultSlow
	case ErrShuttingDown, ErrMemberFailed:
		e.temporary, e.fault = true, faultBroken
	case ErrOverloaded:
		e.temporary = true
	case ErrRequestExpired:
		e.Happened = HappenedUnknown
	case ErrPrecondition, ErrLockLost, ErrKeyNotFound, ErrLeaseNotFound, ErrCompacted, ErrFutureRevision:
		// A member gives these answers only after it has looked up the write id. Others depend on the member's settings.
		e.decisive = true
	}
	return e
}

// fromStatus converts the error of a gRPC call to address.
func fromStatus(err error, address string) *Error {
	s := status.Convert(err)
	// Details would look in the global registry, which has the stubs of the program or none.
	for _, each := range s.Proto().GetDetails() {
		if detail := new(pb.ErrorDetail); each.UnmarshalTo(detail) == nil && detail.Kind != pb.ErrorDetail_KIND_UNSPECIFIED {
			return fromDetail(detail, s.Message())
		}
	}
	// The rest comes from gRPC itself, or from a proxy.
	switch code := s.Code(); {
	case code == codes.InvalidArgument, code == codes.OutOfRange,
		code == codes.Internal && strings.Contains(s.Message(), "error while marshaling"):
		return invalid("%s", s.Message())
	case code == codes.Unauthenticated:
		return newError(FixRequest, ErrUnauthenticated, "%s: %s", address, s.Message())
	case code == codes.PermissionDenied:
		return newError(FixRequest, ErrPermissionDenied, "%s: %s", address, s.Message())
	case code == codes.Unimplemented:
		return unusable(ErrUnimplemented, "%s does not serve Quorate's API; use the client address of a member (%s)",
			address, s.Message())
	case code == codes.DeadlineExceeded:
		return unanswered(faultSlow, "%s did not answer in time", address)
	}
	return unanswered(faultBroken, "no answer from %s: %s", address, s.Message())
}
