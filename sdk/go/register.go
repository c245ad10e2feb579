// Keeps an instance registered. Each stream continues the same lease, so a move to another member leaves no gap.

package quorate

import (
	"cmp"
	"context"
	"io"
	"iter"
	"slices"
	"sync"
	"time"
	"unicode/utf8"

	"google.golang.org/protobuf/proto"

	pb "quorate.invalid/quorate/internal/quoratev1"
)

const (
	defaultInstanceTTL = 15 * time.Second
	healthNoteBytesMax = 1024
	// A removal reaches the callers within milliseconds. The rest is a margin for busy machines.
	defaultDrain = time.Second
)

// RegistrationState says whether callers can find a registered instance.
type RegistrationState string

// The states of a [Registration].
const (
	Registering RegistrationState = "registering" // No member has answered yet, or the registration stands by.
	Registered  RegistrationState = "registered"  // The cluster has confirmed the registration.
	Interrupted RegistrationState = "interrupted" // No member confirms it now, but callers still find the instance.
	Lost        RegistrationState = "lost"        // Callers may no longer find it. The client registers it again.
	Ended       RegistrationState = "ended"       // The registration was closed.
)

// Registration keeps an instance registered until Close. If the program dies, the instance disappears after its [TTL].
type Registration struct {
	client  *Client
	ttl     time.Duration
	drain   time.Duration
	started chan *Error
	leaving context.Context
	leave   context.CancelFunc
	done    chan struct{} // Closed after the drain.
	result  error

	findsAddress bool          // The program has named no address.
	changed      chan struct{} // Tells the stream that the instance has changed.
	checked      chan struct{} // Closed after the first result of the health function. Nil without one.
	hasTTLCheck  bool

	// Only the goroutine of run uses these.
	leaseID  int64
	mayExist bool
	inLine   bool // The last answer said that another registration has the id. The member may pass it to leaseID.
	pauses   backoff
	warnings []string // The last ones of a member, which are in the log.

	mu        sync.Mutex
	instance  *pb.Instance // Replaced, and never changed.
	report    healthReport // The program's last one.
	finding   healthReport // The last result of the health function.
	unrenewed bool         // The TTL checks have not got the last report.
	stored    signal       // Fired when a member has stored the present instance.
	states    history[RegistrationState]
	awaited   bool // Register has not returned, and reports a refusal itself.
	standby   bool // An equal registration has the id.
	failure   *Error
	confirmed time.Time // When the last confirmed message was sent.
	expiry    *time.Timer
}

// Register announces an instance, and returns once the cluster lists it.
//
// Without an address, the instance gets the local address of the route to the cluster: see [Registration.Instance].
// If the host loses that address, the instance gets the new one within the interval of the heartbeats, a third of the [TTL].
//
// If the id is registered with the same address and port, as by another worker or before a crash, Register returns at once.
// The registration then stands by as [Registering], and takes over when the other one ends. With another address, Register
// waits for the TTL and the timeout of a call before it fails with [ErrInstanceExists].
func (c *Client) Register(ctx context.Context, instance Instance, opts ...RegisterOption) (*Registration, error) {
	o := collect(opts)
	o.require(o.ttl == 0 || o.ttl >= time.Second, "the TTL of an instance is "+o.ttl.String()+"; it must be at least 1s")
	hasTTLCheck := slices.ContainsFunc(o.checks, isTTLCheck)
	o.require(o.health == nil || !hasTTLCheck, "a health function and a TTL check cannot be combined; "+
		"remove the TTL check, because the lease and the function's timeout already notice a hung program")
	wire, err := instance.wire()
	if err = cmp.Or(err, o.err); err == nil && c.stopping.Err() != nil {
		err = closedError("client")
	}
	if err == nil {
		err = c.addHolding()
	}
	if err != nil {
		return nil, err
	}
	r := &Registration{
		client: c, ttl: cmp.Or(o.ttl, defaultInstanceTTL), instance: wire, leaseID: int64(randomID()),
		started: make(chan *Error, 1), done: make(chan struct{}), pauses: backoff{limit: streamPauseMax},
		awaited: !o.background, changed: make(chan struct{}, 1), findsAddress: wire.Address == "",
		drain: defaultDrain, hasTTLCheck: hasTTLCheck, report: healthReport{health: wire.Health},
	}
	if wire.Checks = o.checks; o.drain != nil {
		r.drain = *o.drain
	}
	r.states.kept = statesKept
	r.states.add(Registering)
	r.leaving, r.leave = context.WithCancel(c.stopping)
	r.expiry = time.AfterFunc(r.ttl, r.expire)
	c.count(&c.registrations, 1)
	limit := r.ttl + c.timeout
	if o.health != nil {
		f := healthFunc{o.health, cmp.Or(o.healthInterval, defaultHealthInterval), cmp.Or(o.healthTimeout, defaultHealthTimeout)}
		r.checked, limit = make(chan struct{}), max(limit, limit+f.timeout) // max guards against an overflow.
		c.spawn(func() { r.followHealth(f) })
	}
	c.spawn(r.run)
	if o.background {
		return r, nil
	}
	waiting, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	if err := c.awaitStart(ctx, waiting.Done(), r.started, r.lastFailure); err != nil {
		r.leave()
		if last := r.lastFailure(); last != nil && last.Reason == ErrInstanceExists && ctx.Err() == nil {
			return nil, last
		}
		return nil, err
	}
	return r, nil
}

func (r *Registration) run() {
	defer close(r.done)
	r.keepUntilLeft()
	if _, wasConfirmed := r.client.drains.Load(r); wasConfirmed {
		r.client.sleep(r.client.alive, r.drain)
		r.client.drains.Delete(r)
	}
}

func (r *Registration) keepUntilLeft() {
	c := r.client
	defer c.holdings.Done()
	defer c.count(&c.registrations, -1)
	if r.checked != nil {
		select {
		case <-r.checked:
		case <-r.leaving.Done():
		}
	}
	for r.leaving.Err() == nil {
		ctx, abandon := context.WithCancelCause(c.alive)
		late := time.AfterFunc(patience(r.ttl), func() { abandon(errLate) })
		failure := c.attempt(ctx, func(ctx context.Context, cn *conn) error { return r.serve(ctx, cn, late) })
		late.Stop()
		abandon(nil)
		if failure != nil {
			c.sleep(r.leaving, r.failed(failure.withOutcome(HappenedNo)))
		}
	}
	offer(r.started, closedError("client"))
	if r.mayExist || r.inLine {
		ctx, cancel := context.WithTimeout(c.alive, c.closeLimit())
		defer cancel()
		// The lease id protects a successor with the same instance id.
		instance := r.current()
		in := &pb.DeregisterRequest{Service: instance.Service, Id: instance.Id, LeaseId: r.leaseID}
		failure := c.call(ctx, writesWithoutID, unary(pb.Discovery_Deregister_FullMethodName, in, new(pb.DeregisterResponse)))
		if r.mayExist {
			r.result = failure.orNil()
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.expiry.Stop()
	r.enter(Ended)
}

// serve runs one stream, with one unanswered message at a time. late abandons the stream. Nil means that the instance
// has left.
func (r *Registration) serve(ctx context.Context, cn *conn, late *time.Timer) error {
	if r.lacksAddress() {
		late.Stop() // A lookup has its own limit.
		address := cn.ownAddress(r.leaving)
		if r.leaving.Err() != nil {
			return nil
		}
		r.setAddress(address)
		late.Reset(patience(r.ttl))
	}
	s, err := openStream(ctx, cn, pb.Discovery_Register_FullMethodName)
	if err != nil {
		return err
	}
	defer s.close()
	answers, ended := make(chan *pb.RegisterResponse, 1), make(chan error, 1)
	r.client.spawn(func() {
		for {
			answer := new(pb.RegisterResponse)
			if err := s.receive(answer); err != nil {
				ended <- err
				return
			}
			offer(answers, answer)
		}
	})
	if r.findsAddress {
		r.client.spawn(func() { r.followAddress(s.ctx, cn.ownAddress) })
	}
	r.mayExist = true
	var registered *pb.Instance // The instance as this stream has sent it.
	for {
		sent := time.Now()
		late.Reset(patience(r.ttl))
		if present := r.current(); present != registered {
			registered = present
			s.send(&pb.RegisterRequest{Message: &pb.RegisterRequest_Register{Register: &pb.RegisterInstance{
				Instance: registered, TtlMs: milliseconds(r.ttl), LeaseId: r.leaseID, ExplicitLeave: true, Standby: true,
				AwaitChecks: r.checked != nil,
			}}})
		} else {
			s.send(&pb.RegisterRequest{Message: &pb.RegisterRequest_Heartbeat{Heartbeat: &pb.Heartbeat{}}})
		}
		select {
		case err := <-ended:
			return err
		case answer := <-answers:
			r.confirm(answer, sent)
			if err := r.finishReport(ctx, cn, registered); err != nil {
				return err
			}
			late.Stop()
		}
		select {
		case err := <-ended:
			return err
		case <-time.After(r.ttl/3 - elapsed(sent)):
		case <-r.changed:
		case <-r.leaving.Done():
			late.Reset(patience(r.ttl))
			s.send(&pb.RegisterRequest{Message: &pb.RegisterRequest_Leave{Leave: &pb.Leave{}}})
			if err := <-ended; err != io.EOF {
				return err
			}
			r.mayExist = false
			return nil
		}
	}
}

func (r *Registration) confirm(answer *pb.RegisterResponse, sent time.Time) {
	r.leaseID, r.inLine, r.pauses.failures = answer.LeaseId, false, 0
	r.client.monitor.sawQuorum()
	r.client.drains.Store(r, r.drain)
	for _, warning := range answer.Warnings {
		if !slices.Contains(r.warnings, warning) {
			r.client.logger.Warn("quorate: "+warning, "instance", r.current().Id)
		}
	}
	if len(answer.Warnings) > 0 { // The answer to a heartbeat has none.
		r.warnings = answer.Warnings
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.confirmed, r.failure, r.awaited, r.standby = sent, nil, false, false
	r.expiry.Reset(safeLife(r.ttl) - elapsed(sent))
	r.enter(Registered)
	offer(r.started, nil)
}

// finishReport renews the TTL checks, which the stream cannot do. ReportHealth names no lease, and would also change a
// successor with the same id. So it is sent only right after a member has confirmed this registration.
func (r *Registration) finishReport(ctx context.Context, cn *conn, registered *pb.Instance) error {
	r.mu.Lock()
	isDue := r.unrenewed
	r.mu.Unlock()
	if isDue {
		in := &pb.ReportHealthRequest{Service: registered.Service, Id: registered.Id, Health: registered.Health, Note: registered.HealthNote}
		if err := unary(pb.Discovery_ReportHealth_FullMethodName, in, new(pb.ReportHealthResponse))(ctx, cn); err != nil {
			return err
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if registered == r.instance {
		r.unrenewed = false
		r.stored.fire()
	}
	return nil
}

// setReport returns the signal of the report's arrival, or nil for a registration that stands by.
func (r *Registration) setReport(report healthReport) (stored <-chan struct{}) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.report, r.unrenewed = report, r.hasTTLCheck
	if r.sendHealth(); r.standby {
		return nil
	}
	return r.stored.wait()
}

func (r *Registration) setFinding(finding healthReport) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.finding = finding
	if worse(r.report, finding) != (healthReport{r.instance.Health, r.instance.HealthNote}) {
		r.sendHealth()
	}
}

// sendHealth runs with the lock.
func (r *Registration) sendHealth() {
	present := worse(r.report, r.finding)
	r.instance = proto.CloneOf(r.instance)
	r.instance.Health, r.instance.HealthNote = present.health, present.note
	offer(r.changed, struct{}{})
}

// failed returns the pause before the next stream.
func (r *Registration) failed(failure *Error) time.Duration {
	isFinal, pause := r.client.pool.isFinal(failure), r.pauses.next(failure)
	switch failure.Reason {
	case ErrLeaseNotFound:
		r.leaseID, isFinal, pause = int64(randomID()), false, pauseMin*time.Duration(min(r.pauses.failures, 50))
	case ErrInstanceExists:
		r.mayExist, r.inLine, isFinal, pause = false, true, false, callPauseMax
		if r.standsBy() {
			pause = streamPauseMax
		}
	}
	r.mu.Lock()
	isFirst := r.states.latest().value == Registering
	isNews := r.failure == nil || r.failure.Reason != failure.Reason || r.failure.temporary != failure.temporary
	r.failure = failure
	if r.states.latest().value == Registered && r.leaving.Err() == nil {
		r.enter(Interrupted)
	}
	if !isFirst && (failure.Reason == ErrInstanceExists || failure.Reason == ErrLeaseNotFound) {
		r.enter(Lost)
	}
	awaited, standby := r.awaited, r.standby
	r.mu.Unlock()
	if awaited && isFinal {
		offer(r.started, failure)
	} else if isNews && (isFinal || failure.Reason == ErrInstanceExists && !standby) {
		r.client.logger.Warn("quorate: cannot register the instance; trying again", "instance", r.current().Id, "error", failure)
	}
	return pause
}

// standsBy reports whether the registration that has the id announces the same address and port.
func (r *Registration) standsBy() bool {
	if r.standby { // Only this goroutine writes it.
		return true
	}
	own, out := r.current(), new(pb.ResolveResponse)
	in := &pb.ResolveRequest{Service: own.Service, Worst: pb.Health_MAINTENANCE}
	isEqual := func(i *pb.Instance) bool { return i.Id == own.Id && i.Address == own.Address && i.Port == own.Port }
	if r.client.read(r.leaving, pb.Discovery_Resolve_FullMethodName, in, out) != nil || !slices.ContainsFunc(out.Instances, isEqual) {
		return false
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.standby, r.awaited = true, false
	offer(r.started, nil)
	return true
}

func (r *Registration) expire() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if state := r.states.latest().value; (state == Registered || state == Interrupted) && elapsed(r.confirmed) >= safeLife(r.ttl) {
		r.enter(Lost)
	}
}

func (r *Registration) enter(state RegistrationState) {
	if r.states.latest().value != state {
		r.states.add(state)
	}
}

func (r *Registration) current() *pb.Instance {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.instance
}

func (r *Registration) lastFailure() *Error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.failure
}

func (r *Registration) present() *moment[RegistrationState] {
	r.expire()
	return r.states.latest()
}

// Instance returns the instance with the health that the client sends. An address that the client must find is empty until
// a member has answered.
func (r *Registration) Instance() Instance {
	present := r.current()
	instance := instanceOf(present)
	if present.Health == pb.Health_HEALTH_UNSPECIFIED {
		instance.Health = ""
	}
	return instance
}

// State returns the present state.
func (r *Registration) State() RegistrationState { return r.present().value }

// States yields the present state, and then the later ones. A slow loop gets the newest 16.
// The loop ends with ctx, or after [Ended].
func (r *Registration) States(ctx context.Context) iter.Seq[RegistrationState] {
	return func(yield func(RegistrationState) bool) {
		r.states.follow(ctx, context.Background(), r.present(), func(state RegistrationState) bool { return yield(state) && state != Ended })
	}
}

// Err returns why the last attempt failed, or nil while the cluster confirms the registration.
func (r *Registration) Err() error { return r.lastFailure().orNil() }

// Report sets the health of the instance, with a note for people, and waits until the cluster has it. After a timeout,
// the client still delivers the report once a member answers. Report is safe to repeat. A registration that stands by
// keeps the report until it takes over, and returns at once.
//
// A report renews the TTL checks, and lasts until the next report. With a [HealthFunc], the instance has the worse of the
// last report and the last result.
func (r *Registration) Report(ctx context.Context, health Health, note string) error {
	wire, known := healths[health]
	switch {
	case !known:
		return unknownHealth(health)
	case len(note) > healthNoteBytesMax || !utf8.ValidString(note):
		return invalid("the note must be UTF-8 of at most %d bytes", healthNoteBytesMax)
	case r.leaving.Err() != nil:
		return closedError("registration")
	}
	stored := r.setReport(healthReport{wire, note})
	if stored == nil {
		return nil
	}
	select {
	case <-stored:
		return nil
	case <-r.leaving.Done():
		return closedError("registration").withOutcome(HappenedUnknown)
	case <-ctx.Done():
	case <-time.After(r.client.timeout):
	}
	return stopped(ctx, r.lastFailure()).withOutcome(HappenedUnknown)
}

// Close removes the instance, and then waits for the [Drain], unless no member has ever confirmed the registration.
// Stop the server only afterwards. After an error, the instance disappears when its TTL is over.
// Later calls return the same result.
func (r *Registration) Close() error {
	r.leave()
	<-r.done
	return r.result
}
