// Package sealed opens sealed texts: "sealed:" and a message of age in standard base64.
//
// No error quotes a value or a key. Each error continues the name of the key that has the text.
// The header of a message is bounded before age reads it, because each recipient costs a key exchange.
package sealed

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"unicode"
	"unicode/utf8"

	"filippo.io/age"
)

const (
	prefix = "sealed:"
	// Each message begins with "age-encryption.org/v1".
	mark = prefix + "YWdlLWVuY3J5cHRpb24ub3JnL3Yx"
	// A recipient takes two lines, and 1.6 KB if its key is post-quantum.
	headerLinesMax = 128
	headerBytesMax = 64 << 10
)

var (
	// ErrEmbedded describes a value that has the mark, but is not just one sealed text.
	ErrEmbedded = errors.New("has a sealed text inside other text; seal the whole value")

	errNoIdentity = errors.New("is sealed, but the program has no identity; set QUORATE_IDENTITY_FILE, or ask for a SealedText")
	errDamaged    = errors.New("has a sealed text that is damaged or incomplete; seal the value again")
	errHeader     = errors.New("has a sealed text that is damaged, or has too many recipients; seal the value again")
	errPassphrase = errors.New("is sealed with a passphrase; seal it again for a public key")
	errRecipients = errors.New("is sealed for other recipients; name one of their identities, or seal it again for this one")
	errNotText    = errors.New("has a sealed string that is not UTF-8, so JSON cannot hold it; give that value its own key")

	wholeText = regexp.MustCompile(`^` + mark + `[A-Za-z0-9+/]*={0,2}$`)
	// The colon marks the name of a member.
	jsonString = regexp.MustCompile(`"(?:[^"\\]|\\.)*"(?:\s*:)?`)
)

// HasMark reports whether value has a sealed text anywhere.
func HasMark(value string) bool { return strings.Contains(value, mark) }

// IsWhole reports whether value is just one sealed text. A byte order mark before it and white space after it do not count.
func IsWhole(value string) bool { return HasMark(value) && wholeText.MatchString(bare(value)) }

func bare(value string) string {
	return strings.TrimRightFunc(strings.TrimPrefix(value, "\uFEFF"), unicode.IsSpace)
}

// mayBeSealedJSON also accepts a document with escapes, because they can hide the mark.
func mayBeSealedJSON(value string) bool {
	return (HasMark(value) || strings.Contains(value, `\u`)) && json.Valid([]byte(strings.TrimPrefix(value, "\uFEFF")))
}

// Opener opens the values of one tree. It reads the identity file when it first needs a key exchange.
// Only one goroutine may call it at a time, but a later opener may read its results meanwhile.
type Opener struct {
	file       string
	identities []age.Identity
	earlier    []*Opener
	opened     sync.Map // The plain value of each sealed text.
	lacksKey   atomic.Bool
}

// NewOpener returns an opener that reuses the results of earlier ones, until [Opener.Detach]. Those may be nil.
func NewOpener(identityFile string, earlier ...*Opener) *Opener {
	return &Opener{file: identityFile, earlier: slices.DeleteFunc(earlier, func(o *Opener) bool { return o == nil })}
}

// Detach lets the identities, and the values of the earlier openers, become garbage.
func (o *Opener) Detach() { o.earlier, o.identities = nil, nil }

// HasOpened reports whether the opener has given out a plain value.
func (o *Opener) HasOpened() bool {
	for range o.opened.Range {
		return true
	}
	return false
}

// LacksKey reports whether a value has not opened, but may open after a change of the identity file.
func (o *Opener) LacksKey() bool { return o.lacksKey.Load() }

// Open returns the plain value of a text for which [IsWhole] holds.
func (o *Opener) Open(text string) (string, error) {
	for _, source := range append([]*Opener{o}, o.earlier...) {
		if plain, isKnown := source.opened.Load(text); isKnown {
			o.opened.Store(text, plain)
			return plain.(string), nil
		}
	}
	plain, err := o.decrypt(bare(text))
	if err == nil {
		o.opened.Store(text, plain)
	}
	return plain, err
}

// OpenStrings opens each string of a JSON document that is a sealed text. Other bytes stay as they are.
// Text that is not JSON must not have the mark.
func (o *Opener) OpenStrings(document string) (_ string, err error) {
	if mayBeSealedJSON(document) {
		document = jsonString.ReplaceAllStringFunc(document, func(quoted string) string {
			if err == nil {
				quoted, err = o.openString(quoted)
			}
			return quoted
		})
	}
	if err == nil && HasMark(document) {
		err = ErrEmbedded
	}
	return document, err
}

func (o *Opener) openString(quoted string) (string, error) {
	var text string
	if json.Unmarshal([]byte(quoted), &text) != nil || !HasMark(text) {
		return quoted, nil
	}
	if !IsWhole(text) {
		return "", ErrEmbedded
	}
	plain, err := o.Open(text)
	if err == nil && !utf8.ValidString(plain) {
		err = errNotText
	}
	encoded, _ := json.Marshal(plain) // A string always has a JSON form.
	return string(encoded), err
}

func (o *Opener) decrypt(text string) (string, error) {
	message, err := base64.StdEncoding.DecodeString(text[len(prefix):])
	if err != nil {
		return "", errDamaged
	}
	if err := checkHeader(message); err != nil {
		return "", err
	}
	if o.identities == nil {
		if o.identities, err = readIdentities(o.file); err != nil {
			o.lacksKey.Store(o.file != "")
			return "", err
		}
	}
	var plain []byte
	reader, err := age.Decrypt(bytes.NewReader(message), o.identities...)
	if err == nil {
		plain, err = io.ReadAll(reader)
	}
	switch {
	case errors.As(err, new(*age.NoIdentityMatchError)):
		o.lacksKey.Store(true)
		return "", errRecipients
	case err != nil:
		return "", errDamaged
	}
	return string(plain), nil
}

func checkHeader(message []byte) error {
	lines := 0
	for line := range bytes.Lines(message[:min(len(message), headerBytesMax)]) {
		switch lines++; {
		case lines > headerLinesMax:
			return errHeader
		case bytes.HasPrefix(line, []byte("-> scrypt ")):
			return errPassphrase
		case bytes.HasPrefix(line, []byte("--- ")) && bytes.HasSuffix(line, []byte("\n")):
			return nil
		}
	}
	return errHeader
}

func readIdentities(file string) ([]age.Identity, error) {
	if file == "" {
		return nil, errNoIdentity
	}
	if strings.Contains(strings.ToUpper(file), "AGE-SECRET-KEY-") {
		return nil, errors.New("is sealed, but QUORATE_IDENTITY_FILE or its option holds a key; give it the path of a file")
	}
	content, err := os.ReadFile(file)
	if err != nil {
		return nil, fmt.Errorf("is sealed, but the identity file is unreadable: %w", err)
	}
	var lines strings.Builder
	for line := range strings.Lines(strings.TrimPrefix(string(content), "\uFEFF")) {
		lines.WriteString(strings.TrimSpace(line) + "\n")
	}
	identities, err := age.ParseIdentities(strings.NewReader(lines.String()))
	if err != nil { // Its text may quote a part of a key.
		return nil, fmt.Errorf("is sealed, but the identity file %s is unreadable: it must have keys of age, and nothing else", file)
	}
	return identities, nil
}
