// Etcd's own Go client against members that pause, checked for writes that happen twice and reads that are stale.
//
// The program uses the client as others do: the client repeats calls by itself, according to their status codes.
// ENDPOINTS has the client addresses of all members, with commas. SECONDS says how long the callers call, and PREFIX
// which keys they may write.
//
// Checks:
//   - A put of a new key happens once, so the key's version stays 1. After an acknowledged put the key exists.
//   - A create, as Kubernetes does it, never fails because of its own new key.
//   - A linearizable read at any member returns every write that was acknowledged before the read began.
//
// The program prints its counts as JSON. It exits with 1 if a check failed.
//
// If CERTIFICATES is set, the program checks something else instead: see checkUsers.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"
)

const (
	// Keys that some callers overwrite and others read.
	sharedKeys = 3
	// A caller rests between two calls, so that the members have time for their elections on a small machine.
	rest = 5 * time.Millisecond
	// The last check waits this long for members that have just been resumed.
	patience = time.Minute
	page     = 1000
	// The report explains this many violations of each kind.
	evidenceMax = 5
)

// Deadlines of calls in ms. The harness pauses members for about as long as the short ones. The long ones outlast an election.
var deadlines = []time.Duration{100, 150, 200, 250, 300, 400, 500, 1000, 3000}

// Tally counts calls of one kind.
type Tally struct {
	Answered int `json:"answered"`
	Failed   int `json:"failed"`
	// Calls that the client sent more than once.
	Repeated int `json:"repeated"`
	// Errors that the client got, whether it sent the call again or not.
	Errors map[string]int `json:"errors"`
}

// Report is the output.
type Report struct {
	Puts       Tally          `json:"puts"`
	Creates    Tally          `json:"creates"`
	Overwrites Tally          `json:"overwrites"`
	Reads      Tally          `json:"reads"`
	Violations map[string]int `json:"violations"`
	Evidence   []string       `json:"evidence"`
}

// A call of the client, which may send it several times.
type call struct {
	key      string
	member   string
	deadline time.Duration
	// One for each time that the call was sent.
	answers []string
	err     error
}

func (c *call) String() string {
	return fmt.Sprintf("sent to %s with a deadline of %v, answers: %s", c.member, c.deadline, strings.Join(c.answers, ", then "))
}

type run struct {
	prefix string
	// For each shared key, the revision of its newest acknowledged write.
	acknowledged [sharedKeys]atomic.Int64

	mutex  sync.Mutex
	report Report
	// Puts and creates by key.
	writes map[string]*call
}

func main() {
	endpoints := strings.Split(os.Getenv("ENDPOINTS"), ",")
	if certificates := os.Getenv("CERTIFICATES"); certificates != "" {
		if err := checkUsers(endpoints, certificates); err != nil {
			fail(err)
		}
		return
	}
	seconds, err := strconv.Atoi(os.Getenv("SECONDS"))
	if err != nil {
		fail(fmt.Errorf("SECONDS: %w", err))
	}
	r := &run{prefix: os.Getenv("PREFIX"), writes: map[string]*call{}}
	r.report.Violations, r.report.Evidence = map[string]int{}, []string{}
	for _, tally := range []*Tally{&r.report.Puts, &r.report.Creates, &r.report.Overwrites, &r.report.Reads} {
		tally.Errors = map[string]int{}
	}

	ends := time.Now().Add(time.Duration(seconds) * time.Second)
	var callers sync.WaitGroup
	r.start(&callers, ends, "all", endpoints...)
	for _, endpoint := range endpoints {
		r.start(&callers, ends, endpoint, endpoint)
	}
	callers.Wait()
	if err := r.checkWrites(connect(endpoints...)); err != nil {
		fail(err)
	}

	output := json.NewEncoder(os.Stdout)
	output.SetIndent("", "  ")
	if err := output.Encode(r.report); err != nil {
		fail(err)
	}
	if len(r.report.Violations) > 0 {
		os.Exit(1)
	}
}

func fail(err error) {
	fmt.Fprintln(os.Stderr, "the check could not be made:", err)
	os.Exit(2)
}

type callKey struct{}

func connect(endpoints ...string) *clientv3.Client {
	// The client's own interceptor repeats calls and is outside of this one, which therefore sees each attempt.
	attempt := func(ctx context.Context, method string, request, reply interface{}, connection *grpc.ClientConn,
		invoke grpc.UnaryInvoker, options ...grpc.CallOption) error {
		err := invoke(ctx, method, request, reply, connection, options...)
		if c, ok := ctx.Value(callKey{}).(*call); ok {
			c.answers = append(c.answers, strings.TrimSpace(status.Code(err).String()+" "+status.Convert(err).Message()))
		}
		return err
	}
	client, err := clientv3.New(clientv3.Config{
		Endpoints:   endpoints,
		Logger:      zap.NewNop(),
		DialOptions: []grpc.DialOption{grpc.WithChainUnaryInterceptor(attempt)},
	})
	if err != nil {
		fail(err)
	}
	return client
}

// start starts callers with these endpoints. Each has a client, so a connection, of its own: a member that is resumed reads
// few cancelled calls from each.
func (r *run) start(callers *sync.WaitGroup, ends time.Time, member string, endpoints ...string) {
	kinds := []struct {
		name    string
		callers int
		tally   *Tally
		once    func(context.Context, *clientv3.Client, *call, int) error
	}{
		{"put", 3, &r.report.Puts, r.put},
		{"create", 3, &r.report.Creates, r.create},
		{"overwrite", 2, &r.report.Overwrites, r.overwrite},
		{"read", 8, &r.report.Reads, r.read},
	}
	for _, kind := range kinds {
		for caller := 0; caller < kind.callers; caller++ {
			kind, caller := kind, caller
			callers.Add(1)
			go func() {
				defer callers.Done()
				client := connect(endpoints...)
				defer client.Close()
				for n := caller; time.Now().Before(ends); n += kind.callers {
					c := &call{member: member, deadline: deadlines[n%len(deadlines)] * time.Millisecond}
					c.key = fmt.Sprintf("%s/%s/%s/%d", r.prefix, kind.name, member, n)
					ctx, cancel := context.WithTimeout(context.WithValue(context.Background(), callKey{}, c), c.deadline)
					c.err = kind.once(ctx, client, c, n%sharedKeys)
					cancel()
					r.count(kind.tally, c)
					time.Sleep(rest)
				}
			}()
		}
	}
}

func (r *run) put(ctx context.Context, client *clientv3.Client, c *call, _ int) error {
	_, err := client.Put(ctx, c.key, "new")
	r.remember(c)
	return err
}

func (r *run) create(ctx context.Context, client *clientv3.Client, c *call, _ int) error {
	absent := clientv3.Compare(clientv3.ModRevision(c.key), "=", 0)
	done, err := client.Txn(ctx).If(absent).Then(clientv3.OpPut(c.key, "new")).Else(clientv3.OpGet(c.key)).Commit()
	if err == nil && !done.Succeeded {
		r.violated("create was refused because of its own write", "%s: %v", c.key, c)
	}
	r.remember(c)
	return err
}

func (r *run) overwrite(ctx context.Context, client *clientv3.Client, c *call, shared int) error {
	put, err := client.Put(ctx, r.sharedKey(shared), c.key)
	if err != nil {
		return err
	}
	newest := &r.acknowledged[shared]
	for {
		seen := newest.Load()
		if seen >= put.Header.Revision || newest.CompareAndSwap(seen, put.Header.Revision) {
			return nil
		}
	}
}

func (r *run) read(ctx context.Context, client *clientv3.Client, c *call, shared int) error {
	// A put that timed out may happen later than a newer one. So revisions are compared, not values.
	acknowledged := r.acknowledged[shared].Load()
	got, err := client.Get(ctx, r.sharedKey(shared))
	if err != nil {
		return err
	}
	found := int64(0)
	if len(got.Kvs) > 0 {
		found = got.Kvs[0].ModRevision
	}
	if found < acknowledged {
		r.violated("read missed an acknowledged write", "%s: revision %d was acknowledged before the read began; the read returned revision %d in term %d: %v",
			r.sharedKey(shared), acknowledged, found, got.Header.RaftTerm, c)
	}
	return nil
}

func (r *run) sharedKey(shared int) string {
	return fmt.Sprintf("%s/shared/%d", r.prefix, shared)
}

func (r *run) remember(c *call) {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	r.writes[c.key] = c
}

func (r *run) count(tally *Tally, c *call) {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	if c.err == nil {
		tally.Answered++
	} else {
		tally.Failed++
	}
	if len(c.answers) > 1 {
		tally.Repeated++
	}
	for _, answer := range c.answers {
		if answer != "OK" {
			tally.Errors[answer]++
		}
	}
}

func (r *run) violated(rule, format string, arguments ...interface{}) {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	r.report.Violations[rule]++
	if r.report.Violations[rule] <= evidenceMax {
		r.report.Evidence = append(r.report.Evidence, rule+": "+fmt.Sprintf(format, arguments...))
	}
}

// checkWrites reads the key of each put and create.
func (r *run) checkWrites(client *clientv3.Client) error {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	found := map[string]bool{}
	for _, kind := range []string{"put", "create"} {
		prefix := r.prefix + "/" + kind + "/"
		for from, more := prefix, true; more; {
			got, err := client.Get(ctx, from, clientv3.WithRange(clientv3.GetPrefixRangeEnd(prefix)), clientv3.WithLimit(page))
			if err != nil {
				return fmt.Errorf("read the keys below %s: %w", prefix, err)
			}
			for _, kv := range got.Kvs {
				key := string(kv.Key)
				found[key] = true
				from = key + "\x00"
				if kv.Version != 1 {
					r.violated(kind+" happened more than once", "%s: version %d, first written in revision %d, last in revision %d: %v",
						key, kv.Version, kv.CreateRevision, kv.ModRevision, r.writes[key])
				}
			}
			more = got.More
		}
	}
	for key, c := range r.writes {
		if c.err == nil && !found[key] {
			r.violated("acknowledged write is lost", "%s: %v", key, c)
		}
	}
	return nil
}
