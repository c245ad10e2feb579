// Reads a tree into a Go value, by the rules of LoadConfig. Its errors name keys, and never values.

package quorate

import (
	"cmp"
	"encoding"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"
)

type decodeError string

func (e decodeError) Error() string { return string(e) }

// node is a path of the tree, or a part of a JSON document.
type node struct {
	key      string
	text     string
	hasText  bool
	json     json.RawMessage // The source of text, inside a document.
	children map[string]*node
}

func decodeTree[T any](tree *Tree, path string) (value T, err error) {
	root := &node{key: strings.TrimSuffix(path, "/")}
	for key, kv := range tree.keys {
		at := root
		for name := range strings.FieldsFuncSeq(strings.TrimPrefix(key, root.key), func(r rune) bool { return r == '/' }) {
			at = at.child(name)
		}
		at.text, at.hasText = kv.Value, true
	}
	if err = root.decode(reflect.ValueOf(&value).Elem()); err != nil {
		return value, err
	}
	for _, receiver := range []any{&value, value} {
		if checked, ok := receiver.(interface{ Validate() error }); ok {
			err = checked.Validate()
			break
		}
	}
	return value, err
}

func (n *node) child(name string) *node {
	if n.children == nil {
		n.children = map[string]*node{}
	}
	if n.children[name] == nil {
		n.children[name] = &node{key: n.key + "/" + name}
	}
	return n.children[name]
}

// setJSON leaves the text of a key alone, so a key wins over the document above it.
func (n *node) setJSON(source json.RawMessage) *node {
	if !n.hasText {
		n.hasText, n.json = true, source
		if json.Unmarshal(source, &n.text) != nil {
			n.text = string(source)
		}
	}
	return n
}

func (n *node) withoutBOM() string { return strings.TrimPrefix(n.text, "\uFEFF") }

func (n *node) wrong(format string, args ...any) error {
	return decodeError(n.key + " " + fmt.Sprintf(format, args...))
}

func (n *node) decode(target reflect.Value) error {
	t := target.Type()
	switch target.Addr().Interface().(type) {
	case encoding.TextUnmarshaler, json.Unmarshaler:
		return n.decodeLeaf(target)
	}
	switch kind := t.Kind(); {
	case kind == reflect.Pointer:
		target.Set(reflect.New(t.Elem()))
		return n.decode(target.Elem())
	case kind == reflect.Struct, kind == reflect.Map && t.Key().Kind() == reflect.String:
		return n.decodeObject(target)
	case kind == reflect.Slice && t.Elem().Kind() != reflect.Uint8:
		return n.decodeArray(target)
	case t == reflect.TypeFor[any]() && len(n.children) > 0:
		nested := reflect.New(reflect.TypeFor[map[string]any]()).Elem()
		err := n.decodeObject(nested)
		target.Set(nested)
		return err
	}
	return n.decodeLeaf(target)
}

func (n *node) decodeObject(target reflect.Value) error {
	// ZooKeeper's clients give each directory an empty value.
	if text := strings.TrimSpace(n.withoutBOM()); text != "" {
		var members map[string]json.RawMessage
		if json.Unmarshal([]byte(text), &members) != nil || members == nil {
			return n.wrong("is not a JSON object")
		}
		for name, source := range members {
			if string(source) != "null" {
				n.child(name).setJSON(source)
			}
		}
	}
	t, names := target.Type(), slices.Sorted(maps.Keys(n.children))
	if t.Kind() == reflect.Struct {
		return n.decodeFields(target, names)
	}
	target.Set(reflect.MakeMap(t))
	for _, name := range names {
		element := reflect.New(t.Elem()).Elem()
		if err := n.children[name].decode(element); err != nil {
			return err
		}
		target.SetMapIndex(reflect.ValueOf(name).Convert(t.Key()), element)
	}
	return nil
}

func (n *node) decodeFields(target reflect.Value, names []string) (err error) {
	for i := 0; i < target.NumField() && err == nil; i++ {
		field := target.Type().Field(i)
		tagged, flag, _ := strings.Cut(field.Tag.Get("quorate"), ",")
		jsonName, _, _ := strings.Cut(field.Tag.Get("json"), ",")
		name := cmp.Or(tagged, jsonName, strings.ToLower(field.Name))
		found := n.children[name]
		if at := slices.IndexFunc(names, func(each string) bool { return strings.EqualFold(each, name) }); found == nil && at >= 0 {
			found = n.children[names[at]]
		}
		missing := &node{key: n.key + "/" + name}
		missing.text, missing.hasText = field.Tag.Lookup("default")
		isStruct := field.Type.Kind() == reflect.Struct
		switch {
		case flag != "" && flag != "required":
			err = missing.wrong("has the unknown flag %q in the tag of its field", flag)
		case field.Anonymous && isStruct && tagged+jsonName == "":
			err = n.decodeFields(target.Field(i), names)
		case !field.IsExported() || name == "-":
		case found != nil:
			err = found.decode(target.Field(i))
		case flag == "required":
			err = missing.wrong("is missing")
		case missing.hasText:
			err = missing.decode(target.Field(i))
		case isStruct: // Its fields may have defaults, or be required.
			err = missing.decodeFields(target.Field(i), nil)
		}
	}
	return err
}

func (n *node) decodeArray(target reflect.Value) error {
	var items []json.RawMessage
	if json.Unmarshal([]byte(n.withoutBOM()), &items) != nil {
		return n.wrong("is not a JSON array")
	}
	target.Set(reflect.MakeSlice(target.Type(), len(items), len(items)))
	for i, source := range items {
		if err := n.child(strconv.Itoa(i)).setJSON(source).decode(target.Index(i)); err != nil {
			return err
		}
	}
	return nil
}

func (n *node) decodeLeaf(target reflect.Value) (err error) {
	if !n.hasText {
		return n.wrong("is missing")
	}
	text, document := strings.TrimSpace(n.withoutBOM()), n.json
	if document == nil {
		document = []byte(text)
	}
	switch pointer := target.Addr().Interface().(type) {
	case encoding.TextUnmarshaler:
		err = pointer.UnmarshalText([]byte(text))
	case json.Unmarshaler:
		if !json.Valid(document) {
			document, _ = json.Marshal(text) // A string always has a JSON form.
		}
		err = pointer.UnmarshalJSON(document)
	case *time.Duration:
		*pointer, err = time.ParseDuration(text)
	case *any:
		if *pointer = n.withoutBOM(); n.json != nil {
			err = json.Unmarshal(n.json, pointer)
		}
	default:
		err = n.decodeByKind(target, text)
	}
	if err != nil {
		return n.wrong("is not a valid %v", target.Type())
	}
	return nil
}

func (n *node) decodeByKind(target reflect.Value, text string) error {
	switch kind := target.Kind(); {
	case kind == reflect.String && (n.json == nil || n.json[0] != '{' && n.json[0] != '['):
		target.SetString(n.withoutBOM())
		return nil
	case kind == reflect.Slice:
		target.SetBytes([]byte(n.text))
		return nil
	case kind == reflect.Bool:
		value, err := strconv.ParseBool(text)
		target.SetBool(value)
		return err
	case target.CanInt():
		value, err := strconv.ParseInt(text, 10, target.Type().Bits())
		target.SetInt(value)
		return err
	case target.CanUint():
		value, err := strconv.ParseUint(text, 10, target.Type().Bits())
		target.SetUint(value)
		return err
	case target.CanFloat():
		value, err := strconv.ParseFloat(text, target.Type().Bits())
		if target.SetFloat(value); math.IsNaN(value) {
			return errors.New("NaN passes each check of a range")
		}
		return err
	}
	return json.Unmarshal([]byte(text), target.Addr().Interface())
}
