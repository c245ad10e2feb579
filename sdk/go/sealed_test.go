// Sealed values. Each plain value has the word "secret", which must be in no error, log or file.

package quorate_test

import (
	"cmp"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"iter"
	"log/slog"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"filippo.io/age"

	"quorate.invalid/quorate"
	"quorate.invalid/quorate/internal/sealed/sealedtest"
)

// database is the README's example.
type database struct {
	Password string             // Opened.
	Forward  quorate.SealedText // The stored text, which needs no identity.
}

// newIdentity writes a file with two keys, as an editor of Windows leaves it.
func newIdentity(file string) (seal func(plain string) string) {
	unused, identity := must(age.GenerateX25519Identity()), must(age.GenerateX25519Identity())
	must(0, os.WriteFile(file, fmt.Appendf(nil, "\uFEFF# a comment\r\n%s\r\n\r\n%s \r\n", unused, identity), 0o600))
	return func(plain string) string { return sealedtest.Seal(plain, identity.Recipient()) }
}

func wantNoSecret(t *testing.T, what, text string) {
	t.Helper()
	if strings.Contains(strings.ToLower(text), "secret") {
		t.Fatalf("%s shows a secret: %s", what, text)
	}
}

type boundTypes struct {
	Text    string              `json:",omitempty"`
	Twin    quorate.SealedText  `json:"-" quorate:"text"`
	Size    int                 `json:",omitempty"`
	Idle    *time.Duration      `json:",omitempty"`
	Bytes   []byte              `json:",omitempty"`
	List    []string            `json:",omitempty"`
	Pair    *[2]string          `json:",omitempty"`
	Counts  map[string]int      `json:",omitempty"`
	Any     any                 `json:",omitempty"`
	Raw     json.RawMessage     `json:",omitempty"`
	DB      *database           `json:",omitempty"`
	Kept    *quorate.SealedText `json:",omitempty"`
	URL     *url.URL            `json:"-" quorate:"url"`
	Ignored string              `json:"-"`
}

func (b boundTypes) Validate() error {
	if strings.HasPrefix(b.Text, "weak") {
		return errors.New(b.Text + " is too short")
	}
	return nil
}

func TestFieldsOpenWhatTheyBind(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "identity")
	seal, stranger := newIdentity(file), must(age.GenerateX25519Identity()).Recipient()
	ctx, q := connect(t, quorate.WithIdentityFile(file))
	own, foreign := seal("secret"), sealedtest.Seal("secret", stranger)
	withHeader := func(lines string) string {
		return "sealed:" + base64.StdEncoding.EncodeToString([]byte("age-encryption.org/v1\n"+lines+"--- mac\n"))
	}
	// Each case has the JSON of the result or a part of the error, and then keys with their values.
	for i, c := range [][]string{
		{`{"Text":"secret"}`, "/text", "\uFEFF" + own + "\r\n", "/unbound", foreign, "/ignored", foreign},
		{`{"Text":"secret","Size":7}`, "", `{"text": "\u0073` + own[1:] + `", "size": "` + seal("7") + `", "unbound": "` + foreign + `"}`},
		{`{"Text":"own key"}`, "", `{"text": "` + foreign + `"}`, "/text", "own key"},
		{`{"Size":7,"Idle":1000000000,"Bytes":"/w=="}`, "/size", seal("7\n"), "/idle", seal("1s"), "/bytes", seal("\xff"), "/db", seal("")},
		{`{"List":["a","secret"],"Pair":["secret","b"]}`, "/list", seal(`["a", "` + own + `"]`), "/pair", `["` + own + `", "b"]`},
		{`{"Any":{"a":["secret"]},"Raw":{"b":"secret"}}`, "", `{"any": {"a": ["` + own + `"]}}`, "/raw", `{"b": "` + own + `"}`},
		{`{"DB":{"Password":"secret","Forward":"plain"}}`, "", `{"db": "` + seal(`{"password": "secret"}`) + `"}`, "/db/forward", "plain"},
		{`{"Text":"secret"}`, "", seal(`{"text": "secret"}`)},
		{"{\"Kept\":\"\uFEFF" + foreign + `\n"}`, "/kept", "\uFEFF" + foreign + "\n"},
		{"/text is sealed for other recipients", "/text", foreign},
		{"/any is sealed for other recipients", "", `{"any": ["` + foreign + `"]}`},
		{"/text has a sealed text that is damaged", "/text", own[:len(own)-8]},
		{"/text has a sealed text that is damaged", "/text", own[:50]},
		{"too many recipients", "/text", withHeader(strings.Repeat("-> a\n\n", 64))},
		{"too many recipients", "/text", withHeader("-> " + strings.Repeat("a", 64<<10) + "\n\n")},
		{"passphrase", "/text", withHeader("-> scrypt salt 30\n\n")},
		{"/text has a sealed text inside", "/text", "user:" + own},
		{"/text has a sealed text inside", "/text", seal(own)},
		{"/url has a sealed text inside", "/url", "postgres://db.invalid/?password=" + own},
		{"/any has a sealed text inside", "/any", `{"a": "` + own + `"}`},
		{"/size is not a valid int", "/size", own},
		{"/counts/* is not a valid int", "/counts", seal(`{"secret": "x"}`)},
		{"/counts/* is not a valid int", "", seal(`{"Counts": {"secret": "x"}}`), "/counts/other", "1"},
		{"/db/* is not a valid string", "/db", seal(`{"password": {"secret": 1}}`)},
		{"/* is not a valid int", "", seal(`{"counts": {"secret": "x"}}`)},
		{"/any/* is sealed for other", "/any", seal(`{"secret": {"secret": "` + foreign + `"}}`), "/any/other", "1"},
		{"*errors.errorString, whose text is hidden", "/text", seal("weak secret")},
	} {
		path := fmt.Sprint("/bound/", i)
		for at := 1; at < len(c); at += 2 {
			must(q.Put(ctx, path+c[at], c[at+1]))
		}
		config, err := quorate.LoadConfig[boundTypes](ctx, q, path)
		if c[0][0] != '{' {
			failure := wantError(t, err, quorate.ErrInvalidArgument)
			wantText(t, failure, c[0])
			wantNoSecret(t, "the error", fmt.Sprint(failure, failure.Unwrap()))
			continue
		}
		wantEqual(t, path, string(must(json.Marshal(must(config, err).Value()))), c[0])
		if c[1] == "/text" {
			wantEqual(t, "a second field of the key", string(config.Value().Twin), c[2])
		}
	}
}

func TestMissingIdentityNamesTheCause(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	seal, wrong := newIdentity(filepath.Join(dir, "identity")), filepath.Join(dir, "wrong")
	must(0, os.WriteFile(wrong, []byte("AGE-SECRET-KEY-1BAD"), 0o600))
	for cause, file := range map[string]string{
		"set QUORATE_IDENTITY_FILE, or ask for a SealedText": "",
		"no such file":   filepath.Join(dir, "missing"),
		"must have keys": wrong,
		"holds a key":    must(age.GenerateX25519Identity()).String(),
	} {
		ctx, q := connect(t, quorate.WithIdentityFile(file))
		must(q.Put(ctx, "/no-identity/password", seal("secret")))
		err := errorOf(quorate.LoadConfig[database](ctx, q, "/no-identity"))
		wantText(t, err, cause)
		wantNoSecret(t, "the error", err.Error())
	}
}

func TestSealedValueChangesAndStaysOutOfFilesAndLogs(t *testing.T) {
	t.Parallel()
	file, copies, lines := filepath.Join(t.TempDir(), "identity"), t.TempDir(), make(logLines, 100)
	logger := slog.New(slog.NewJSONHandler(lines, nil))
	ctx, q := connect(t, quorate.WithIdentityFile(file), quorate.WithCacheDir(copies), quorate.WithLogger(logger))
	first := newIdentity(file)("secret 1")
	must(q.Put(ctx, "/rotated/password", first))
	config := must(quorate.LoadConfig[database](ctx, q, "/rotated"))
	next, stop := iter.Pull2(config.Updates(ctx))
	defer stop()
	next()
	change := func(key, value, password string) error {
		t.Helper()
		must(q.Put(ctx, "/rotated/"+key, value))
		update, err, _ := next()
		wantEqual(t, "the password", update.Value.Password, password)
		logger.Info("changed", "update", update)
		wantNoSecret(t, "a printed object", fmt.Sprintf("%v %+v %#v %+v %#v", config, config, config, update, update))
		return err
	}
	seal := newIdentity(file)
	// The old identity is gone, so this change shows that an unchanged value is not opened again.
	wantEqual(t, "a change of another key", change("forward", first, "secret 1"), nil)
	wantEqual(t, "a new identity", change("password", seal("secret 2"), "secret 2"), nil)
	wantText(t, change("password", first, "secret 2"), "other recipients")

	config.Close()
	for len(lines) > 0 {
		wantNoSecret(t, "the log", <-lines)
	}
	var stored string
	must(0, filepath.WalkDir(copies, func(path string, entry fs.DirEntry, err error) error {
		if err == nil && !entry.IsDir() {
			stored += string(must(os.ReadFile(path)))
		}
		return err
	}))
	wantEqual(t, "the copy has the sealed text", strings.Contains(stored, first), true)
	wantNoSecret(t, "the copy", stored)
}

func TestParserOpensWhatItReads(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "identity")
	foreign := newIdentity(file)("secret")
	seal := newIdentity(file)
	ctx, q := connect(t, quorate.WithIdentityFile(file))
	must(q.Put(ctx, "/parsed/own", `{"a": "`+seal(`secret"`)+`"}`))
	must(q.Put(ctx, "/parsed/foreign", foreign))
	parse := func(read func(*quorate.Tree) string) (*quorate.Config[string], error) {
		return quorate.ParseConfig(ctx, q, "/parsed", func(tree *quorate.Tree) (string, error) { return read(tree), nil })
	}
	config := must(parse(func(tree *quorate.Tree) string {
		return tree.Text("/parsed/own") + tree.Sealed().Text("/parsed/foreign")
	}))
	wantEqual(t, "the value", config.Value(), `{"a": "secret\""}`+foreign)
	wantText(t, errorOf(parse(func(tree *quorate.Tree) string { return tree.Text("/parsed/foreign") })), "/parsed/foreign is sealed for other")
	err := errorOf(parse(func(tree *quorate.Tree) string { panic(tree.Text("/parsed/own")) }))
	wantNoSecret(t, "the panic", wantError(t, err, quorate.ErrInvalidArgument).Error())
	wantEqual(t, "the value in a cache", must(q.Cache(ctx, "/parsed")).Snapshot().Text("/parsed/foreign"), foreign)
}

func TestValuesOfTheCommandLineOpen(t *testing.T) {
	t.Parallel()
	run := func(input string, arguments ...string) string {
		command := exec.Command(cmp.Or(os.Getenv("QUORATE_BIN"), "quorate"), arguments...)
		command.Stdin = strings.NewReader(input)
		return string(must(command.Output()))
	}
	for _, keygen := range [][]string{{"seal", "keygen"}, {"seal", "keygen", "--post-quantum"}} {
		file, identity := filepath.Join(t.TempDir(), "identity"), run("", keygen...)
		must(0, os.WriteFile(file, []byte(identity), 0o600))
		recipient := strings.Fields(strings.TrimPrefix(identity, "# public key:"))[0]
		ctx, q := connect(t, quorate.WithIdentityFile(file))
		must(q.Put(ctx, "/by-command/password", run("secret", "seal", recipient)))
		wantEqual(t, "the password", must(quorate.LoadConfig[database](ctx, q, "/by-command")).Value().Password, "secret")
	}
}
