// Credentials: API tokens, and the session that all calls of a user share.

package quorate

import (
	"cmp"
	"context"
	"os"
	"strings"
	"sync"
	"time"
	"unicode/utf8"

	pb "quorate.invalid/quorate/internal/quoratev1"
)

const (
	// A member checks the passwords of many clients one after another.
	loginTimeout = 10 * time.Second
	// A check costs the member 100 ms, so a refused password is not sent again sooner.
	refusedLoginPause = time.Second
	// A password changes in the cluster and in its file at different moments. Calls wait this long for the file.
	passwordFileLag = time.Minute
	// A replaced token is used after this time, even if the old one is still valid.
	tokenFileInterval = time.Second
)

type login struct {
	user string // Empty with an API token.
	file string // The source of secret, if it can be read again.

	mu           sync.Mutex
	secret       string // The password or API token.
	readAt       time.Time
	session      string // Empty while access control is disabled.
	loggedIn     bool
	hadSession   bool
	refusal      *Error // Of the last login with this secret.
	refusedAt    time.Time
	refusedSince time.Time
}

// pendingLogin is a login that concurrent calls to a member share.
type pendingLogin struct {
	done    chan struct{}
	session string
	failure *Error
}

// newLogin returns nil for a client without credentials.
func newLogin(s *settings) (*login, error) {
	l := &login{user: s.get("USER"), file: s.path("TOKEN_FILE"), secret: strings.TrimSpace(s.get("TOKEN"))}
	hasToken := l.file != "" || l.secret != ""
	switch {
	case l.user == "" && !hasToken:
		return nil, nil
	case l.user != "" && hasToken:
		return nil, invalid("there are a user and a token; unset QUORATE_USER, or QUORATE_TOKEN and QUORATE_TOKEN_FILE")
	case l.user != "":
		l.file, l.secret = s.path("PASSWORD_FILE"), strings.TrimRight(s.get("PASSWORD"), "\r\n")
		if l.file == "" && l.secret == "" {
			if l.user, l.secret, _ = strings.Cut(l.user, ":"); l.secret == "" {
				return nil, invalid("the password of %s is missing; set QUORATE_PASSWORD_FILE or QUORATE_PASSWORD", l.user)
			}
		}
	}
	if l.file != "" {
		if err := l.readFile(); err != nil {
			return nil, err
		}
		if info, err := os.Stat(l.file); err != nil || !info.Mode().IsRegular() {
			l.file = "" // A pipe gives its secret only once.
		}
	}
	if l.user == "" && !isToken(l.secret) {
		return nil, invalid("the token has characters that no token has; copy it again")
	}
	return l, nil
}

func isToken(text string) bool {
	return !strings.ContainsFunc(text, func(r rune) bool { return r <= ' ' || r > '~' })
}

func (l *login) readFile() error {
	l.readAt = time.Now()
	content, err := readText(l.file)
	if err != nil {
		return invalid("cannot read the password or token: %v", err)
	}
	if !utf8.Valid(content) {
		return invalid("%s has another encoding; save it as UTF-8", l.file)
	}
	line, _, _ := strings.Cut(strings.ReplaceAll(string(content), "\r", "\n"), "\n")
	if l.user == "" {
		line = strings.TrimSpace(line)
	}
	if line == "" || l.user == "" && !isToken(line) {
		return invalid("%s has no password or token in its first line", l.file)
	}
	if line != l.secret {
		l.secret, l.refusal = line, nil
	}
	return nil
}

// reread keeps the old secret after an error, because the file may be half written.
func (l *login) reread() {
	if l.file != "" {
		_ = l.readFile()
	}
}

// token returns the token for a request to cn. It logs in there if the user has no session.
func (l *login) token(ctx context.Context, cn *conn) (string, *Error) {
	token, pending, failure := l.current(cn)
	if pending == nil {
		return token, failure
	}
	select {
	case <-pending.done:
		return pending.session, pending.failure
	case <-ctx.Done():
		return "", cn.explain(ctx, ctx.Err())
	}
}

func (l *login) current(cn *conn) (string, *pendingLogin, *Error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case l.user == "":
		if time.Since(l.readAt) > tokenFileInterval {
			l.reread()
		}
		return l.secret, nil, nil
	case l.loggedIn:
		return l.session, nil, nil
	case cn.login != nil:
		return "", cn.login, nil
	}
	if l.reread(); l.refusal != nil && time.Since(l.refusedAt) < refusedLoginPause {
		return "", nil, l.refusal
	}
	cn.login = &pendingLogin{done: make(chan struct{})}
	password := l.secret
	cn.client.spawn(func() { l.logIn(cn, password) })
	return "", cn.login, nil
}

// logIn belongs to no call, so that a caller who gives up does not cancel the login of the others.
func (l *login) logIn(cn *conn, password string) {
	ctx, cancel := context.WithTimeout(cn.ctx, loginTimeout)
	defer cancel()
	answer, err := pb.NewAuthClient(cn.channel).Login(ctx, &pb.LoginRequest{Name: l.user, Password: password})

	l.mu.Lock()
	defer l.mu.Unlock()
	pending := cn.login
	cn.login = nil
	defer close(pending.done)
	if err == nil {
		// With the early token, open streams go on when access control is enabled.
		pending.session = cmp.Or(answer.Token, answer.EarlyToken)
		l.session, l.loggedIn, l.hadSession = pending.session, true, true
		l.refusal, l.refusedSince = nil, time.Time{}
		return
	}
	pending.failure = cn.explain(ctx, err)
	if pending.failure.Reason == ErrUnauthenticated {
		l.refusedAt = time.Now()
		if l.refusedSince.IsZero() {
			l.refusedSince = l.refusedAt
		}
		pending.failure.temporary = l.file != "" && l.hadSession && time.Since(l.refusedSince) < passwordFileLag
		l.refusal = pending.failure
	}
}

// refused notes that a member has refused token, and reports whether the next attempt has other credentials.
func (l *login) refused(token string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.user == "" {
		l.reread()
		return l.secret != token
	}
	if l.session == token {
		l.loggedIn = false
	}
	return true
}
