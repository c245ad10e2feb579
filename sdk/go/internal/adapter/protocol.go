// The JSON forms of requests, answers and errors.

package main

import (
	"encoding/hex"
	"errors"
	"iter"
	"log"
	"strconv"
	"time"

	"quorate.invalid/quorate"
)

type object = map[string]any

// request has the fields of all operations.
type request struct {
	ID, Handle, Guard, Lease, Repeat, Call int
	Op                                     string

	Key, Prefix, Path, Name, Expect, Mode, Scope string
	Value                                        hexText
	Subtree, Unread                              bool
	Permits, Count                               int

	Owner, Record, Method, Body string
	Reader, Traceparent         string
	Traced                      bool
	Reentrant, Background, Fail bool
	Steered, Fenced, Hide       bool
	Slot                        int64 `json:"slot,string"`

	Compares        []compare
	Then, Otherwise []request

	Service, Instance, Address, Zone string
	Port, Weight                     int
	Tags                             []string
	Health                           quorate.Health
	Checks                           []check
	PreferZone                       string `json:"prefer_zone"`

	Timeout        *milliseconds `json:"timeout_ms"`
	TTL            *milliseconds `json:"ttl_ms"`
	Wait           *milliseconds `json:"wait_ms"`
	ShutdownWait   *milliseconds `json:"shutdown_wait_ms"`
	LockDelay      *milliseconds `json:"lock_delay_ms"`
	HealthInterval *milliseconds `json:"health_interval_ms"`
	HealthTimeout  *milliseconds `json:"health_timeout_ms"`
	Drain          milliseconds  `json:"drain_ms"`
	Period         milliseconds  `json:"period_ms"`
	StartRevision  int64         `json:"start_revision,string"`
	MinRevision    int64         `json:"min_revision,string"`
}

type check struct {
	HTTP, TCP, GRPC string
	Interval        milliseconds `json:"interval_ms"`
	TTL             milliseconds `json:"ttl_ms"`
	Failures        int
}

type compare struct {
	Key, Target, Operand string
	Relation             quorate.Relation
}

// result is the success of a request.
type result struct {
	fields object
	handle any
	events func(emit)
}

type emit func(event string, fields object)

type milliseconds int64

func (ms milliseconds) duration() time.Duration { return time.Duration(ms) * time.Millisecond }

type hexText string

func (h hexText) MarshalText() ([]byte, error) { return hex.AppendEncode(nil, []byte(h)), nil }

func (h *hexText) UnmarshalText(text []byte) error {
	decoded, err := hex.AppendDecode(nil, text)
	*h = hexText(decoded)
	return err
}

// must ends the adapter after a malformed request.
func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func decimal(n int64) string { return strconv.FormatInt(n, 10) }

func number(text string) int64 { return must(strconv.ParseInt(text, 10, 64)) }

func asError(err error) (e *quorate.Error) {
	if !errors.As(err, &e) {
		log.Fatalf("the library has returned a %T: %v", err, err)
	}
	return e
}

// foreign gives an error that is not the client's the form of the protocol.
func foreign(err error) error {
	if err == nil {
		return nil
	}
	return &quorate.Error{Kind: quorate.GiveUp, Happened: quorate.HappenedNo, Message: err.Error()}
}

func errorJSON(err error) object {
	e := asError(err)
	fields := object{"kind": e.Kind, "reason": nil, "happened": e.Happened, "message": err.Error()}
	if e.Reason != "" {
		fields["reason"] = e.Reason
	}
	return fields
}

func kvJSON(kv quorate.KeyValue) any {
	return object{
		"key": kv.Key, "value": hexText(kv.Value), "version": decimal(kv.Version), "lease_id": decimal(kv.LeaseID),
		"create_revision": decimal(kv.CreateRevision), "mod_revision": decimal(kv.ModRevision),
	}
}

func leaderJSON(leader *quorate.Leader) object {
	if leader == nil {
		return object{"leader": nil}
	}
	return object{"leader": object{"term": decimal(leader.Term), "value": hexText(leader.Value)}}
}

func changeJSON(change quorate.Change) object {
	var changes []object
	for _, event := range change.Events {
		kind := "put"
		if event.Deleted {
			kind = "delete"
		}
		changes = append(changes, object{"kind": kind, "key": event.Key, "value": hexText(event.Value)})
	}
	return object{"revision": decimal(change.Revision), "changes": changes}
}

// listOf answers with all items of an iterator.
func listOf[T any](name string, items iter.Seq2[T, error], convert func(T) any) (result, error) {
	list := []any{}
	for item, err := range items {
		if err != nil {
			return result{}, err
		}
		list = append(list, convert(item))
	}
	return result{fields: object{name: list}}, nil
}
