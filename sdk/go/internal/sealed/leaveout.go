// Removes sealed texts from a value, for a program that has got their plain values in another way.

package sealed

import (
	"encoding/json"
	"maps"
	"slices"
	"strings"
)

// LeaveOut returns value without its sealed texts. A JSON document loses only the fields and items that have one.
// Of any other value with a sealed text, nothing remains.
func LeaveOut(value string) (rest string, remains bool) {
	if !mayBeSealedJSON(value) {
		return value, !HasMark(value)
	}
	var document any
	decoder := json.NewDecoder(strings.NewReader(strings.TrimPrefix(value, "\uFEFF")))
	decoder.UseNumber()
	_ = decoder.Decode(&document) // The text is valid JSON.
	if whole, _ := json.Marshal(document); !HasMark(string(whole)) && !HasMark(value) {
		return value, true
	}
	pruned, _ := json.Marshal(prune(document)) // Decoded JSON always has a JSON form.
	return string(pruned), !isMarkedString(document)
}

func prune(part any) any {
	switch part := part.(type) {
	case map[string]any:
		maps.DeleteFunc(part, func(name string, field any) bool { return HasMark(name) || isMarkedString(field) })
		for name, field := range part {
			part[name] = prune(field)
		}
	case []any:
		for i, item := range part {
			part[i] = prune(item)
		}
		return slices.DeleteFunc(part, isMarkedString)
	}
	return part
}

func isMarkedString(part any) bool {
	text, _ := part.(string)
	return HasMark(text)
}
