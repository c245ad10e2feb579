// Reads a tree into a Go value, by the rules of LoadConfig. Its errors name keys, and never values.

package quorate

import (
	"cmp"
	"encoding"
	"encoding/json"
	"fmt"
	"maps"
	"math"
	"math/big"
	"net/url"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"quorate.invalid/quorate/internal/sealed"
)

// A number with more digits, or a larger exponent, is not expanded. That would take time, and it fits no integer.
const digitsMax = 400

var (
	decimalNumber = regexp.MustCompile(strings.ReplaceAll(`^[+-]?(D(\.D?)?|\.D)([eE][+-]?D)?$`, "D", `([0-9]+(_[0-9]+)*)`))
	urlType       = reflect.TypeFor[url.URL]()
)

type decodeError string

func (e decodeError) Error() string { return string(e) }

// node is a path of the tree, or a part of a JSON document.
type node struct {
	key      string
	text     string
	hasText  bool
	json     json.RawMessage   // The source of text, inside a document.
	above    []json.RawMessage // The objects that the documents above have for this path, the nearest first.
	isKey    bool              // The tree has a key at or below this path.
	children map[string]*node

	opener   *sealed.Opener
	isOpened bool // The text is the plain value of a sealed one.
	isSecret bool // The node is opened, or lies below an opened document.
}

func decodeTree[T any](tree *Tree, path string) (value T, err error) {
	root := &node{key: strings.TrimSuffix(path, "/"), opener: tree.unsealer.opener}
	for kv := range tree.keys.all {
		if kv.Value == "" && strings.HasSuffix(kv.Key, "/") {
			continue // A folder of Consul.
		}
		at := root
		for name := range strings.FieldsFuncSeq(strings.TrimPrefix(kv.Key, root.key), func(r rune) bool { return r == '/' }) {
			at = at.child(name)
			at.isKey = true
		}
		at.text, at.hasText = kv.Value, true
	}
	target := reflect.ValueOf(&value).Elem()
	if t := target.Type(); t.Kind() == reflect.Pointer && t.Elem().Kind() == reflect.Struct {
		target.Set(reflect.New(t.Elem())) // Validate needs a receiver.
		target = target.Elem()
	}
	if err = root.decode(target); err != nil {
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
		key := n.key + "/" + name
		if n.isSecret { // The name is a part of the plain value. The keys of the tree have their nodes already.
			key = strings.TrimSuffix(n.key, "/*") + "/*"
		}
		n.children[name] = &node{key: key, opener: n.opener}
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
	} else if len(source) > 0 && source[0] == '{' && string(n.json) != "null" {
		n.above = append(n.above, source)
	}
	return n
}

// isNull says whether this is an empty key or JSON's null. For a string, a key with the text "null" is neither.
func (n *node) isNull(t reflect.Type) bool {
	switch text := strings.TrimSpace(n.withoutBOM()); {
	case !isScalar(t) && (len(n.children) > 0 || len(n.above) > 0 && text == ""):
		return false
	case n.json != nil:
		return string(n.json) == "null"
	default:
		return n.text == "" || t.Kind() != reflect.String && (text == "" || text == "null")
	}
}

// isAbsent says whether a field of this type is read as if it had no key.
func (n *node) isAbsent(t reflect.Type) bool {
	if isScalar(t) {
		return !n.hasText || string(n.json) == "null"
	}
	return t.Kind() == reflect.Struct && n.isNull(t)
}

func isScalar(t reflect.Type) bool {
	return parsesItself(t) ||
		!slices.Contains([]reflect.Kind{reflect.Pointer, reflect.Struct, reflect.Map, reflect.Slice, reflect.Interface}, t.Kind())
}

func parsesItself(t reflect.Type) bool {
	pointer := reflect.PointerTo(t)
	return pointer.Implements(reflect.TypeFor[encoding.TextUnmarshaler]()) || pointer.Implements(reflect.TypeFor[json.Unmarshaler]())
}

func (n *node) withoutBOM() string { return strings.TrimPrefix(n.text, "\uFEFF") }

// hasPlainText says whether the node has a text that is neither null nor a JSON object.
func (n *node) hasPlainText() bool {
	text := strings.TrimSpace(n.withoutBOM())
	return text != "" && text != "null" && text[0] != '{'
}

func (n *node) wrong(format string, args ...any) error {
	return decodeError(n.key + " " + fmt.Sprintf(format, args...))
}

func (n *node) decode(target reflect.Value) (err error) {
	t := target.Type()
	if n, err = n.opened(t); err != nil {
		return err
	}
	switch kind := t.Kind(); {
	case parsesItself(t), t == urlType && n.hasPlainText():
		return n.decodeLeaf(target)
	case kind == reflect.Pointer && n.isNull(t.Elem()):
		return nil
	case kind == reflect.Pointer:
		target.Set(reflect.New(t.Elem()))
		return n.decode(target.Elem())
	case kind == reflect.Struct, kind == reflect.Map && t.Key().Kind() == reflect.String:
		return n.decodeObject(target)
	case kind == reflect.Slice && t.Elem().Kind() != reflect.Uint8:
		return n.decodeArray(target)
	case t == reflect.TypeFor[any]() && len(n.children) > 0:
		nested := reflect.New(reflect.TypeFor[map[string]any]()).Elem()
		err = n.decodeObject(nested)
		target.Set(nested)
		return err
	}
	return n.decodeLeaf(target)
}

// decodeUnlessNull leaves target zero if the node is null, and the type has no value for that.
func (n *node) decodeUnlessNull(target reflect.Value) (isNull bool, err error) {
	if err = n.decode(target); err != nil && n.isNull(target.Type()) {
		target.SetZero()
		return true, nil
	}
	return false, err
}

func (n *node) decodeObject(target reflect.Value) error {
	// ZooKeeper's clients give each directory an empty value.
	own := json.RawMessage(cmp.Or(strings.TrimSpace(n.withoutBOM()), "null"))
	for _, document := range append([]json.RawMessage{own}, n.above...) {
		var members map[string]json.RawMessage
		if json.Unmarshal(document, &members) != nil {
			return n.wrong("is not a JSON object")
		}
		for name, source := range members {
			n.child(name).setJSON(source)
		}
	}
	n.markChildren()
	t, names := target.Type(), slices.Sorted(maps.Keys(n.children))
	if t.Kind() == reflect.Struct {
		// The exact name of one field is no other spelling of a second one.
		for _, field := range reflect.VisibleFields(t) {
			if tagged := taggedName(field); tagged != "" {
				names = slices.DeleteFunc(names, func(name string) bool { return name == tagged })
			}
		}
		return n.decodeFields(target, names, nil)
	}
	target.Set(reflect.MakeMap(t))
	for _, name := range names {
		child, err := n.children[name].opened(t.Elem())
		if err != nil {
			return err
		}
		if child.isAbsent(t.Elem()) {
			continue
		}
		element := reflect.New(t.Elem()).Elem()
		isNull, err := child.decodeUnlessNull(element)
		if err != nil {
			return err
		}
		if !isNull {
			target.SetMapIndex(reflect.ValueOf(name).Convert(t.Key()), element)
		}
	}
	return nil
}

func taggedName(field reflect.StructField) string {
	own, _, _ := strings.Cut(field.Tag.Get("quorate"), ",")
	forJSON, _, _ := strings.Cut(field.Tag.Get("json"), ",")
	return cmp.Or(own, forJSON)
}

// decodeFields also looks for other spellings among names. outer has the structs around target that use up no key.
func (n *node) decodeFields(target reflect.Value, names []string, outer []reflect.Type) (err error) {
	outer = append(outer, target.Type())
	for i := 0; i < target.NumField() && err == nil; i++ {
		field, value := target.Type().Field(i), target.Field(i)
		_, flag, _ := strings.Cut(field.Tag.Get("quorate"), ",")
		name := cmp.Or(taggedName(field), strings.ToLower(field.Name))
		found := n.find(name, names)
		missing := &node{key: n.key + "/" + name, opener: n.opener}
		missing.text, missing.hasText = field.Tag.Lookup("default")
		isStruct, isEmbedded := field.Type.Kind() == reflect.Struct, field.Anonymous && taggedName(field) == ""
		if isBound := field.IsExported() && name != "-" && !(isEmbedded && isStruct); found != nil && isBound {
			if found, err = found.opened(field.Type); err != nil {
				return err
			}
		}
		isPresent := found != nil && !found.isAbsent(field.Type)
		hasOwnObject := field.IsExported() && (isPresent && !found.hasPlainText() || missing.hasText)
		switch {
		case flag != "" && flag != "required":
			err = missing.wrong("has the unknown flag %q in the tag of its field", flag)
		case isEmbedded && isStruct:
			err = n.decodeFields(value, names, outer)
		case isEmbedded && pointsToFields(field.Type) && !hasOwnObject && !slices.Contains(outer, field.Type.Elem()):
			// Set refuses a pointer to an unexported type, although the fields of that type are promoted.
			reflect.NewAt(field.Type, value.Addr().UnsafePointer()).Elem().Set(reflect.New(field.Type.Elem()))
			err = n.decodeFields(value.Elem(), names, outer)
		case !field.IsExported() || name == "-":
		case isPresent && missing.hasText && flag == "":
			var isNull bool
			if isNull, err = found.decodeUnlessNull(value); isNull {
				err = missing.decode(value)
			}
		case isPresent: // Without a default, an empty key must not become 0.
			err = found.decode(value)
		case flag == "required":
			err = missing.wrong("is missing")
		case missing.hasText:
			err = missing.decode(value)
		case isStruct: // Its fields may have defaults, or be required.
			err = missing.decodeFields(value, nil, outer)
		}
	}
	return err
}

// pointsToFields says whether t points to a struct that has settings, unlike a logger or a URL.
func pointsToFields(t reflect.Type) bool {
	return t.Kind() == reflect.Pointer && t.Elem().Kind() == reflect.Struct && t.Elem() != urlType &&
		slices.ContainsFunc(reflect.VisibleFields(t.Elem()), reflect.StructField.IsExported)
}

var withoutSeparators = strings.NewReplacer("_", "", "-", "")

// find prefers a key to a member of a document, and then the exact name.
func (n *node) find(name string, names []string) *node {
	found, bare := n.children[name], withoutSeparators.Replace(name)
	for _, each := range names {
		matches := strings.EqualFold(withoutSeparators.Replace(each), bare)
		switch other := n.children[each]; {
		case !matches:
		case found == nil:
			found = other
		case other.isKey && !found.isKey:
			found = other.setJSON(found.json)
		case found.isKey && !other.isKey:
			found.setJSON(other.json)
		}
	}
	return found
}

func (n *node) decodeArray(target reflect.Value) error {
	var array []json.RawMessage
	if json.Unmarshal([]byte(cmp.Or(strings.TrimSpace(n.withoutBOM()), string(n.json), "null")), &array) != nil {
		return n.wrong("is not a JSON array")
	}
	var items []*node
	for i, source := range array {
		items = append(items, n.child(strconv.Itoa(i)).setJSON(source))
	}
	if array == nil {
		for _, name := range slices.SortedFunc(maps.Keys(n.children), compareItemNames) {
			items = append(items, n.children[name])
		}
	}
	n.markChildren()
	target.Set(reflect.MakeSlice(target.Type(), len(items), len(items)))
	for i, item := range items {
		if err := item.decode(target.Index(i)); err != nil {
			return err
		}
	}
	return nil
}

// compareItemNames puts names first, in byte order, and then numbers by value.
func compareItemNames(a, b string) int {
	rank := func(name string) int64 {
		if number, err := strconv.ParseUint(name, 10, 63); err == nil {
			return int64(number)
		}
		return -1
	}
	return cmp.Or(cmp.Compare(rank(a), rank(b)), cmp.Compare(a, b))
}

func (n *node) decodeLeaf(target reflect.Value) (err error) {
	if !n.hasText {
		return n.wrong("is missing")
	}
	if n, err = n.openedLeaf(target); err != nil {
		return err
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
		if units, isISO := strings.CutPrefix(text, "PT"); isISO {
			text = strings.ToLower(units)
		}
		*pointer, err = time.ParseDuration(text)
	case *url.URL:
		if err = pointer.UnmarshalBinary([]byte(text)); n.json != nil && n.json[0] != '"' {
			err = strconv.ErrSyntax
		}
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
	case kind == reflect.String && string(n.json) != "null" && (n.json == nil || n.json[0] != '{' && n.json[0] != '['):
		if target.SetString(n.withoutBOM()); target.Type() == sealedTextType {
			target.SetString(n.text)
		}
		return nil
	case kind == reflect.Slice:
		target.SetBytes([]byte(n.text))
		return nil
	case kind == reflect.Bool:
		at := slices.Index([]string{"false", "true", "no", "yes", "off", "on", "0", "1"}, strings.ToLower(text))
		if at < 0 {
			return strconv.ErrSyntax
		}
		target.SetBool(at%2 == 1)
		return nil
	case target.CanInt():
		value, err := strconv.ParseInt(plainInteger(text), 10, target.Type().Bits())
		target.SetInt(value)
		return err
	case target.CanUint():
		value, err := strconv.ParseUint(plainInteger(text), 10, target.Type().Bits())
		target.SetUint(value)
		return err
	case target.CanFloat():
		if decimalNumber.MatchString(text) {
			text = strings.ReplaceAll(text, "_", "")
		}
		value, err := strconv.ParseFloat(text, target.Type().Bits())
		if target.SetFloat(value); math.IsNaN(value) || math.IsInf(value, 0) {
			return strconv.ErrRange
		}
		return err
	}
	return json.Unmarshal([]byte(text), target.Addr().Interface())
}

// plainInteger turns a whole number such as 1_000, 4.0 or 1e3 into digits, without rounding. Other text stays as it is.
func plainInteger(text string) string {
	if len(text) > digitsMax || !decimalNumber.MatchString(text) {
		return text
	}
	number := strings.ToLower(strings.ReplaceAll(text, "_", ""))
	_, exponent, _ := strings.Cut(number, "e")
	if power, err := strconv.Atoi(cmp.Or(exponent, "0")); err != nil || power > digitsMax || power < -digitsMax {
		return text
	}
	if exact, ok := new(big.Rat).SetString(number); ok && exact.IsInt() {
		return exact.Num().String()
	}
	return text
}
