// The operations of the protocol.

package main

import (
	"context"
	"encoding/hex"
	"errors"
	"io"
	"iter"
	"log"
	"net/http"
	"strings"

	"quorate.invalid/quorate"
	"quorate.invalid/quorate/internal/leak"
	"quorate.invalid/quorate/quoratetest"
)

func (a *adapter) run(ctx context.Context, r *request) (result, error) {
	q := a.current()
	switch r.Op {
	case "connect":
		var opts []quorate.ClientOption
		if r.Timeout != nil {
			opts = append(opts, quorate.WithTimeout(r.Timeout.duration()))
		}
		if r.ShutdownWait != nil {
			opts = append(opts, quorate.WithShutdownWait(r.ShutdownWait.duration()))
		}
		if r.Traced {
			opts = append(opts, a.tracing())
		}
		client, err := quorate.Connect(ctx, opts...)
		a.mu.Lock()
		defer a.mu.Unlock()
		a.client = client
		return result{}, err
	case "disconnect":
		err := q.Close()
		if a.works.Load() > 0 {
			return result{fields: object{"leftovers": []string{"a work"}}}, err
		}
		return result{fields: object{"leftovers": append([]string{}, leak.Find()...)}}, err
	case "state":
		return result{fields: object{"state": q.State()}}, nil
	case "states":
		ctx, cancel := context.WithCancel(ctx)
		next, _ := iter.Pull(q.States(ctx))
		next() // The present state has no event.
		return result{handle: closer(cancel), events: func(emit emit) {
			for state, more := next(); more; state, more = next() {
				emit("state", object{"state": state})
			}
		}}, nil
	case "test_server":
		member, err := quoratetest.Launch(ctx)
		if err != nil {
			return result{}, foreign(err)
		}
		return result{fields: object{"endpoint": member.Endpoint}, handle: closer(member.Stop)}, nil
	case "cancel":
		if cancel, ok := a.cancels.Load(r.Call); ok {
			cancel.(context.CancelFunc)()
		}
		return result{}, nil
	case "close":
		return result{}, a.close(r.Handle)
	case "spans":
		return result{fields: object{"spans": a.spans()}}, nil
	case "usage":
		return result{fields: a.usage()}, nil
	case "check":
		return result{}, a.handle(r.Handle).(interface{ Check() error }).Check()

	case "get":
		kv, err := q.Get(ctx, r.Key)
		if errors.Is(err, quorate.ErrKeyNotFound) {
			return result{fields: object{"kv": nil}}, nil
		}
		return result{fields: object{"kv": kvJSON(kv)}}, err
	case "put":
		done, err := q.Put(ctx, r.Key, string(r.Value), optionsOf[quorate.PutOption](a, r)...)
		return result{fields: object{"revision": decimal(done.Revision)}}, err
	case "delete":
		done, err := q.Delete(ctx, r.Key, optionsOf[quorate.DeleteOption](a, r)...)
		return result{fields: object{"deleted": done.Count}}, err
	case "range":
		return listOf("kvs", q.Range(ctx, r.Prefix), kvJSON)
	case "list":
		return listOf("names", q.List(ctx, r.Path), func(child quorate.Child) any { return child.Name })
	case "txn":
		return txn(ctx, q, r, optionsOf[quorate.TxnOption](a, r))

	case "lease":
		lease, err := q.Lease(ctx, r.TTL.duration())
		if err != nil {
			return result{}, err
		}
		return result{object{"lease_id": decimal(lease.ID())}, lease, lossOf(lease.Context())}, nil
	case "lock":
		return held(q.Lock(ctx, r.Name, optionsOf[quorate.LockOption](a, r)...))
	case "campaign":
		return held(q.Campaign(ctx, r.Name, string(r.Value), optionsOf[quorate.CampaignOption](a, r)...))
	case "proclaim":
		return result{}, a.handle(r.Handle).(*quorate.Leadership).Proclaim(ctx, string(r.Value))
	case "leader":
		leader, err := q.Leader(ctx, r.Name)
		return result{fields: leaderJSON(leader)}, err
	case "observe":
		ctx, cancel := context.WithCancel(ctx)
		return result{handle: closer(cancel), events: eventsOf("leader", q.Observe(ctx, r.Name), leaderJSON)}, nil

	case "once", "every", "lead":
		return a.job(ctx, q, r), nil
	case "finish", "write":
		a.handle(r.Handle).(*job).orders <- r
		return result{}, nil

	case "config":
		return config(ctx, q, r.Path, r.Reader)
	case "value":
		config := a.handle(r.Handle).(*quorate.Config[settings])
		stale, isCandidate, value := config.Stale(), config.IsCandidate(), config.Value()
		return result{fields: value.with(object{"stale": stale != nil, "candidate": isCandidate})}, nil
	case "watch":
		watch, err := q.Watch(ctx, r.Key, optionsOf[quorate.WatchOption](a, r)...)
		if err != nil || r.Unread {
			return result{handle: watch}, err
		}
		return result{handle: watch, events: eventsOf("changes", watch.Changes(ctx), changeJSON)}, nil
	case "cache":
		return cache(ctx, q, r.Path)
	case "snapshot":
		cache := a.handle(r.Handle).(*quorate.Cache)
		tree, err := cache.WaitUntil(ctx, r.MinRevision)
		if err != nil {
			return result{}, err
		}
		kvs := []any{}
		for kv := range tree.All() {
			kvs = append(kvs, kvJSON(kv))
		}
		return result{fields: object{"revision": decimal(tree.Revision()), "kvs": kvs, "stale": cache.Stale() != nil}}, nil

	case "register":
		return a.register(ctx, q, r)
	case "set_health":
		a.handle(r.Handle).(*registration).setMode(r.Health)
		return result{}, nil
	case "report":
		return result{}, a.handle(r.Handle).(*registration).Report(ctx, r.Health, "")
	case "service":
		service, err := q.Service(ctx, r.Service, quorate.Tags(r.Tags...), quorate.PreferZone(r.PreferZone))
		return result{handle: service}, err
	case "instances":
		service, ids := a.handle(r.Handle).(*quorate.Service), []string{}
		for _, instance := range service.Instances() {
			ids = append(ids, instance.ID)
		}
		return result{fields: object{"ids": ids, "following": service.Following()}}, nil
	case "services":
		return listOf("names", q.Services(ctx), func(service quorate.ServiceSummary) any { return service.Name })
	case "report_failure":
		a.handle(r.Handle).(*quorate.Service).ReportFailure(quorate.Instance{ID: r.Instance})
		return result{}, nil
	case "http":
		return a.http(ctx, r)
	case "pick":
		service := a.handle(r.Handle).(*quorate.Service)
		return listOf("ids", func(yield func(quorate.Instance, error) bool) {
			for n := 0; n < r.Count && yield(service.Pick()); n++ {
			}
		}, func(instance quorate.Instance) any { return instance.ID })
	}
	log.Panicf("the operation %q is unknown", r.Op)
	return result{}, nil
}

// optionsOf turns the optional fields of a request into the options of a call.
func optionsOf[O any](a *adapter, r *request) (opts []O) {
	add := func(option any) { opts = append(opts, option.(O)) }
	if r.TTL != nil {
		add(quorate.TTL(r.TTL.duration()))
	}
	if r.Wait != nil {
		add(quorate.Wait(r.Wait.duration()))
	}
	if r.LockDelay != nil {
		add(quorate.LockDelay(r.LockDelay.duration()))
	}
	if r.Owner != "" {
		add(quorate.Owner(r.Owner))
	}
	if r.Reentrant {
		add(quorate.Reentrant())
	}
	if r.Lease != 0 {
		add(quorate.OnLease(a.handle(r.Lease).(*quorate.Lease)))
	}
	if r.Guard != 0 {
		add(quorate.Fenced(a.guard(r.Guard)))
	}
	if id, ok := a.writeIDs.Load(r.Repeat); ok && r.Repeat != 0 {
		add(quorate.Repeat(id.(*quorate.WriteID)))
	}
	if r.StartRevision != 0 {
		add(quorate.FromRevision(r.StartRevision))
	}
	switch {
	case r.Background:
		add(quorate.Background())
	case r.Record == "after":
		add(quorate.AtLeastOnce())
	case r.Subtree || r.Scope == "subtree":
		add(quorate.Subtree())
	case r.Scope == "children":
		add(quorate.Children())
	case r.Mode == "shared":
		add(quorate.Shared())
	case r.Mode == "permit":
		add(quorate.Permits(r.Permits))
	case r.Expect == "absent":
		add(quorate.IfAbsent())
	case r.Expect == "present":
		add(quorate.IfPresent())
	case r.Expect != "":
		add(quorate.IfRevision(number(r.Expect)))
	}
	return opts
}

func txn(ctx context.Context, q *quorate.Client, r *request, opts []quorate.TxnOption) (result, error) {
	txn := quorate.Txn{Then: opsOf(r.Then), Else: opsOf(r.Otherwise)}
	for _, each := range r.Compares {
		txn.If = append(txn.If, each.condition())
	}
	done, err := q.Txn(ctx, txn, opts...)
	ran, kvs := r.Otherwise, []any{}
	if done.Succeeded {
		ran = r.Then
	}
	for i, each := range done.Results {
		if each.KV != nil {
			kvs = append(kvs, kvJSON(*each.KV))
		} else if ran[i].Op == "get" {
			kvs = append(kvs, nil)
		}
	}
	return result{fields: object{
		"succeeded": done.Succeeded, "revision": decimal(done.Revision), "replayed": done.Replayed, "kvs": kvs,
	}}, err
}

func (c compare) condition() quorate.Compare {
	switch c.Target {
	case "version":
		return quorate.CompareVersion(c.Key, c.Relation, number(c.Operand))
	case "create_revision":
		return quorate.CompareCreateRevision(c.Key, c.Relation, number(c.Operand))
	case "mod_revision":
		return quorate.CompareModRevision(c.Key, c.Relation, number(c.Operand))
	}
	return quorate.CompareValue(c.Key, c.Relation, string(must(hex.DecodeString(c.Operand))))
}

func opsOf(requests []request) (ops []quorate.Op) {
	for _, r := range requests {
		switch r.Op {
		case "get":
			ops = append(ops, quorate.OpGet(r.Key))
		case "put":
			ops = append(ops, quorate.OpPut(r.Key, string(r.Value)))
		case "delete":
			ops = append(ops, quorate.OpDelete(r.Key))
		}
	}
	return ops
}

type hold interface {
	Token() int64
	Key() string
	Context() context.Context
}

func held(h hold, err error) (result, error) {
	if err != nil {
		return result{}, err
	}
	return result{object{"token": decimal(h.Token()), "key": h.Key()}, h, lossOf(h.Context())}, nil
}

func lossOf(held context.Context) func(emit) {
	return func(emit emit) {
		<-held.Done()
		if !errors.Is(context.Cause(held), quorate.ErrClosed) {
			emit("lost", object{})
		}
	}
}

func cache(ctx context.Context, q *quorate.Client, path string) (result, error) {
	cache, err := q.Cache(ctx, path)
	return result{handle: cache, events: func(emit emit) {
		reloads := 0
		for tree := range cache.Snapshots(ctx) {
			emit("changed", object{"revision": decimal(tree.Revision()), "reset": tree.Reloads() > reloads})
			reloads = tree.Reloads()
		}
		emitFailure(emit, cache.Err())
	}}, err
}

type settings struct {
	Name   string `quorate:"name,required"`
	Size   int64  `quorate:"size,required"`
	Secret *string
	Sealed *quorate.SealedText
}

func (s settings) with(fields object) object {
	fields["name"], fields["size"], fields["secret"], fields["sealed"] = s.Name, s.Size, s.Secret, s.Sealed
	return fields
}

func config(ctx context.Context, q *quorate.Client, path, reader string) (result, error) {
	config, err := quorate.LoadConfigAs[settings](ctx, q, path, reader)
	return result{handle: config, events: func(emit emit) {
		for u, err := range config.Updates(ctx) {
			if err != nil {
				emit("invalid", object{"keys": u.Keys})
			} else {
				emit("changed", u.Value.with(object{"revision": decimal(u.Revision), "keys": u.Keys}))
			}
		}
	}}, err
}

func (a *adapter) http(ctx context.Context, r *request) (result, error) {
	service := a.handle(r.Handle).(*quorate.Service)
	client, _ := a.webClients.LoadOrStore(r.Handle, &http.Client{Transport: quorate.NewTransport(nil, service)})
	request := must(http.NewRequestWithContext(ctx, r.Method, "http://"+service.Name()+r.Path, strings.NewReader(r.Body)))
	answer, err := client.(*http.Client).Do(request)
	if err != nil {
		return result{}, foreign(err)
	}
	defer answer.Body.Close()
	body, err := io.ReadAll(answer.Body)
	return result{fields: object{"status": answer.StatusCode, "body": string(body)}}, foreign(err)
}

func eventsOf[T any](event string, items iter.Seq2[T, error], convert func(T) object) func(emit) {
	return func(emit emit) {
		for item, err := range items {
			if emitFailure(emit, err); err == nil {
				emit(event, convert(item))
			}
		}
	}
}

func emitFailure(emit emit, err error) {
	if err != nil && !errors.Is(err, quorate.ErrClosed) && !errors.Is(err, context.Canceled) {
		emit("error", object{"error": errorJSON(err)})
	}
}

type closer func()

func (f closer) Close() error {
	f()
	return nil
}
