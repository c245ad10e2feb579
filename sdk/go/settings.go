// The settings of a client: variables of the environment, and options that replace them.

package quorate

import (
	"bytes"
	"cmp"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"
)

const (
	defaultPort    = "2379"
	defaultTimeout = 5 * time.Second
	timeoutMax     = 10_000 * 24 * time.Hour
)

// A ClientOption replaces a setting that the client otherwise takes from a QUORATE_* variable.
type ClientOption func(*settings)

// settings holds the values of the variables, by their names without QUORATE_.
type settings struct {
	given             map[string]string
	givenTimeout      *time.Duration
	ignoreEnvironment bool
	logger            *slog.Logger
	tracer            Tracer
	shutdownWait      time.Duration
}

func (s *settings) get(name string) string {
	if value, ok := s.given[name]; ok || s.ignoreEnvironment {
		return value
	}
	return os.Getenv("QUORATE_" + name)
}

// path also expands "~/", which a shell leaves alone in quotes.
func (s *settings) path(name string) string {
	path := s.get(name)
	if rest, ok := strings.CutPrefix(path, "~/"); ok {
		if home, err := os.UserHomeDir(); err == nil {
			return filepath.Join(home, rest)
		}
	}
	return path
}

// readText drops the byte order mark with which some editors begin a file.
func readText(file string) ([]byte, error) {
	content, err := os.ReadFile(file)
	return bytes.TrimPrefix(content, []byte("\uFEFF")), err
}

func set(pairs ...string) ClientOption {
	return func(s *settings) {
		for pair := range slices.Chunk(pairs, 2) {
			s.given[pair[0]] = pair[1]
		}
	}
}

// setCredentials replaces all credentials, so that those of two sources are never mixed.
func setCredentials(pairs ...string) ClientOption {
	return set(append([]string{"USER", "", "PASSWORD", "", "PASSWORD_FILE", "", "TOKEN", "", "TOKEN_FILE", ""}, pairs...)...)
}

// WithEndpoints sets the client addresses of members, such as "10.0.0.1:2379". The scheme "https://" turns on TLS.
// The default is QUORATE_ENDPOINTS, or else 127.0.0.1:2379.
func WithEndpoints(endpoints ...string) ClientOption {
	// The comma makes an empty list an error instead of the default.
	return set("ENDPOINTS", strings.Join(endpoints, ",")+",")
}

// WithTimeout limits each call, including its retries. A context can only shorten this time.
// The default is QUORATE_TIMEOUT, or else 5 s.
func WithTimeout(timeout time.Duration) ClientOption {
	return func(s *settings) { s.givenTimeout = &timeout }
}

// WithTLSDir turns on TLS with the files of dir: ca.crt, and client.crt and client.key (or tls.crt and tls.key) if they
// exist. The default is QUORATE_TLS_DIR.
func WithTLSDir(dir string) ClientOption { return set("TLS_DIR", dir, "CA", "", "CERT", "", "KEY", "") }

// WithCA turns on TLS, and trusts only the certificates in file. The default is QUORATE_CA, or else the system's CAs.
func WithCA(file string) ClientOption { return set("CA", file) }

// WithCertificate turns on TLS, and presents a client certificate. keyFile may be empty if certFile has the key.
// The defaults are QUORATE_CERT and QUORATE_KEY.
func WithCertificate(certFile, keyFile string) ClientOption {
	return set("CERT", certFile, "KEY", keyFile)
}

// WithServerName turns on TLS, and expects name in the certificates of members. The default is QUORATE_SERVER_NAME, or
// else the host of each endpoint.
func WithServerName(name string) ClientOption { return set("SERVER_NAME", name) }

// WithUser logs in with a password. The defaults are QUORATE_USER and QUORATE_PASSWORD.
func WithUser(name, password string) ClientOption {
	return setCredentials("USER", name, "PASSWORD", password)
}

// WithPasswordFile logs in with the first line of file, which is read before each login.
// The defaults are QUORATE_USER and QUORATE_PASSWORD_FILE.
func WithPasswordFile(user, file string) ClientOption {
	return setCredentials("USER", user, "PASSWORD_FILE", file)
}

// WithToken uses an API token. The default is QUORATE_TOKEN.
func WithToken(token string) ClientOption { return setCredentials("TOKEN", token) }

// WithTokenFile uses the API token in the first line of file, also after it was replaced.
// The default is QUORATE_TOKEN_FILE.
func WithTokenFile(file string) ClientOption { return setCredentials("TOKEN_FILE", file) }

// WithCacheDir stores a copy of each cache, configuration and service in dir. During an outage they open from these copies.
// The copies are not encrypted. The default is QUORATE_CACHE_DIR, or else no copies.
func WithCacheDir(dir string) ClientOption { return set("CACHE_DIR", dir) }

// WithIdentityFile names the file with the keys of age that open sealed values. It is read whenever a value must be opened.
// The default is QUORATE_IDENTITY_FILE.
func WithIdentityFile(file string) ClientOption { return set("IDENTITY_FILE", file) }

// WithReader names the client's configurations in "quorate readers" and in rollouts, with at most 128 bytes.
// The default is QUORATE_READER, or else HOST-PID.
func WithReader(name string) ClientOption { return set("READER", name) }

// WithProgram names the program to which the client's readers belong. Each step of a rollout tries each program.
// The default is QUORATE_PROGRAM. Without both, the cluster goes by the reader's name or the executable.
func WithProgram(name string) ClientOption { return set("PROGRAM", name) }

// WithShutdownWait sets how long [Client.Close] waits for work that holds a lock. The default is 5 s.
func WithShutdownWait(limit time.Duration) ClientOption {
	return func(s *settings) { s.shutdownWait = limit }
}

// WithLogger sets where the client reports failures that no call returns. The default is [slog.Default].
func WithLogger(logger *slog.Logger) ClientOption { return func(s *settings) { s.logger = logger } }

// WithoutEnvironment ignores all QUORATE_* variables.
func WithoutEnvironment() ClientOption { return func(s *settings) { s.ignoreEnvironment = true } }

func (s *settings) timeout() (time.Duration, error) {
	if s.givenTimeout == nil {
		return parseTimeout(cmp.Or(s.get("TIMEOUT"), defaultTimeout.String()))
	}
	if *s.givenTimeout <= 0 {
		return 0, invalid("the timeout %v is not a positive duration", *s.givenTimeout)
	}
	return *s.givenTimeout, nil
}

var (
	durationPart = regexp.MustCompile(`(\d+\.?\d*|\.\d+)(ms|s|m|h|d)`)
	unitSeconds  = map[string]float64{"ms": 0.001, "s": 1, "m": 60, "h": 3600, "d": 86400}
)

// parseTimeout accepts the same texts as the command line, which differ from those of [time.ParseDuration].
func parseTimeout(text string) (time.Duration, error) {
	if durationPart.ReplaceAllString(text, "") != "" {
		return 0, invalid("QUORATE_TIMEOUT is %q; write a number and a unit (ms, s, m, h, d), as in 1.5s or 1h30m", text)
	}
	seconds := 0.0
	for _, part := range durationPart.FindAllStringSubmatch(text, -1) {
		// The only possible error is an overflow, and the number is then infinite.
		number, _ := strconv.ParseFloat(part[1], 64)
		seconds += number * unitSeconds[part[2]]
	}
	if seconds >= 1<<64 {
		return 0, invalid("QUORATE_TIMEOUT is %q, which is too long", text)
	}
	return max(time.Duration(min(seconds, timeoutMax.Seconds())*float64(time.Second)), time.Millisecond), nil
}

// endpoints returns host:port of each member, and whether one of them asks for TLS.
func (s *settings) endpoints() (addresses []string, secure bool, err error) {
	list := s.get("ENDPOINTS")
	if _, isGiven := s.given["ENDPOINTS"]; !isGiven && s.get("AT") != "" {
		return nil, false, invalid("only the command line reads QUORATE_AT; unset it, and set QUORATE_ENDPOINTS")
	}
	isSeparator := func(r rune) bool { return r == ',' || unicode.IsSpace(r) }
	for _, given := range strings.FieldsFunc(cmp.Or(list, "127.0.0.1"), isSeparator) {
		address, https, err := parseEndpoint(given)
		if err != nil {
			return nil, false, err
		}
		if secure = secure || https; !slices.Contains(addresses, address) {
			addresses = append(addresses, address)
		}
	}
	if len(addresses) == 0 {
		return nil, false, invalid("the list of endpoints is empty; give host:port of at least one member")
	}
	return addresses, secure, nil
}

func parseEndpoint(given string) (address string, https bool, err error) {
	wrong := func(why string) (string, bool, error) {
		return "", false, invalid("the endpoint %q %s; write it as host:port", given, why)
	}
	if strings.Contains(given, "@") {
		// The endpoint may contain a password, so the error does not repeat it.
		return "", false, invalid("an endpoint has a user name; write it as host:port, and set QUORATE_USER")
	}
	bare := given
	if scheme, rest, ok := strings.Cut(given, "://"); ok {
		if bare, https = rest, strings.EqualFold(scheme, "https"); !https && !strings.EqualFold(scheme, "http") {
			return wrong("has a scheme other than http and https")
		}
	}
	if bare = strings.TrimRight(bare, "/"); strings.ContainsAny(bare, "/?#") {
		return wrong("has a path")
	}
	host, port, err := net.SplitHostPort(bare)
	if err != nil {
		host, port = strings.TrimSuffix(strings.TrimPrefix(bare, "["), "]"), defaultPort
	}
	if _, err := netip.ParseAddr(host); err != nil && (host == "" || strings.ContainsAny(host, `:[]%"';`)) {
		return wrong("has no valid host")
	}
	if number, err := strconv.ParseUint(port, 10, 16); err != nil || number == 0 {
		return wrong("has an invalid port")
	}
	return net.JoinHostPort(host, port), https, nil
}
