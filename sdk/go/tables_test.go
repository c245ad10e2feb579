// The cases that the libraries of all languages share. sdk/conformance/tables/README.md has their format.

package quorate

import (
	"encoding/json"
	"os"
	"reflect"
	"strings"
	"testing"
	"time"

	"quorate.invalid/quorate/internal/sealed"
)

func readTable[T any](t *testing.T, name string) (cases []T) {
	content, err := os.ReadFile("../conformance/tables/" + name)
	if err == nil {
		err = json.Unmarshal(content, &cases)
	}
	if err != nil || len(cases) == 0 {
		t.Fatalf("got no cases from %s: %v", name, err)
	}
	return cases
}

func decodeKeys[T any](keys map[string]string) (T, error) {
	tree := &Tree{unsealer: &unsealer{opener: sealed.NewOpener("")}}
	for key, value := range keys {
		tree.keys = tree.keys.with(&KeyValue{Key: key, Value: value})
	}
	return decodeTree[T](tree, "/c")
}

func as[T any](keys map[string]string) (any, error) { return decodeKeys[T](keys) }

type (
	required[T any] struct {
		V T `json:"v" quorate:",required"`
	}
	optional[T any] struct {
		V T `json:"v"`
	}
	sizes struct {
		Size int `json:"size" quorate:",required"`
		Idle int `json:"idle" default:"7"`
	}
)

// asList does not tell a nil slice from an empty one.
func asList[T any](keys map[string]string) (any, error) {
	value, err := decodeKeys[optional[[]T]](keys)
	value.V = append([]T{}, value.V...)
	return value, err
}

var tableTypes = map[string]func(map[string]string) (any, error){
	"string":           as[required[string]],
	"integer":          as[required[int]],
	"float":            as[required[float64]],
	"boolean":          as[required[bool]],
	"nested":           as[required[sizes]],
	"optional_string":  as[optional[*string]],
	"optional_integer": as[optional[*int]],
	"optional_nested":  as[optional[*sizes]],
	"integer_list":     asList[int],
	"string_list":      asList[string],
	"integer_map": as[struct {
		V map[string]int `json:"v" default:"{}"`
	}],
	"default_string": as[struct {
		V string `json:"v" default:"d"`
	}],
	"default_integer": as[struct {
		V int `json:"v" default:"7"`
	}],
	"default_boolean": as[struct {
		V bool `json:"v" default:"true"`
	}],
	"long": as[struct {
		V int64 `json:"v,string" quorate:",required"`
	}],
	"names": as[struct {
		Max int `json:"max_size" default:"7"`
		Min int `json:"minSize" default:"7"`
	}],
	"duration": func(keys map[string]string) (any, error) {
		value, err := decodeKeys[required[time.Duration]](keys)
		return required[float64]{float64(value.V) / float64(time.Millisecond)}, err
	},
}

func TestDecodingTable(t *testing.T) {
	type row struct {
		Name, Type, Invalid string
		Tree, Except        map[string]string
		Value               any
	}
	for _, c := range readTable[row](t, "decoding.json") {
		if c.Except["go"] != "" {
			continue
		}
		if tableTypes[c.Type] == nil {
			t.Fatalf("%s: the type %q is unknown", c.Name, c.Type)
		}
		value, err := tableTypes[c.Type](c.Tree)
		text, _ := json.Marshal(value)
		var got any
		if c.Invalid != "" {
			if err == nil || !strings.Contains(err.Error(), c.Invalid) || strings.Contains(err.Error(), "secret") {
				t.Errorf("%s: got %s and %v, want an error with %s and without the value", c.Name, text, err, c.Invalid)
			}
		} else if err != nil || json.Unmarshal(text, &got) != nil || !reflect.DeepEqual(got, c.Value) {
			t.Errorf("%s: got %s and %v, want %v", c.Name, text, err, c.Value)
		}
	}
}

type breakerStep struct {
	Do, Call, Outcome  string
	Outcomes           []string
	Ms, Times, Granted int
	Expect             bool
}

func TestBreakerTable(t *testing.T) {
	type row struct {
		Name  string
		Steps []breakerStep
	}
	for _, c := range readTable[row](t, "breaker.json") {
		t.Run(c.Name, func(t *testing.T) { runBreakerSteps(t, c.Steps) })
	}
}

func runBreakerSteps(t *testing.T, steps []breakerStep) {
	b, budget, now, calls := new(breaker), new(retryBudget), time.Now(), map[string]role{}
	end := func(r role, outcome string) {
		v, known := map[string]verdict{"succeeded": succeeded, "failed": failed, "refused": unreachable, "dropped": abandoned}[outcome]
		if !known {
			t.Fatalf("the outcome %q is unknown", outcome)
		}
		b.end(now, r, v)
	}
	for i, step := range steps {
		switch step.Do {
		case "wait":
			now = now.Add(time.Duration(step.Ms) * time.Millisecond)
		case "begin":
			calls[step.Call] = b.begin(now)
		case "end":
			end(calls[step.Call], step.Outcome)
		case "calls":
			for n := range step.Times * len(step.Outcomes) {
				end(b.begin(now), step.Outcomes[n%len(step.Outcomes)])
			}
		case "admits":
			if admits := !b.isResting(now); admits != step.Expect {
				t.Fatalf("step %d: admits is %v", i, admits)
			}
		case "earn":
			for range step.Times {
				budget.earn()
			}
		case "retries":
			granted := 0
			for range step.Times {
				if budget.spend(now) {
					granted++
				}
			}
			if granted != step.Granted {
				t.Fatalf("step %d: got %d retries, want %d", i, granted, step.Granted)
			}
		default:
			t.Fatalf("the step %q is unknown", step.Do)
		}
	}
}
