// TLS: the files of a client, and the explanation of failed handshakes.

package quorate

import (
	"bytes"
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync/atomic"
)

// tlsFiles are read for each new connection, so that renewed certificates need no restart.
type tlsFiles struct {
	ca, cert, key, serverName string
	last                      atomic.Pointer[tls.Config]
}

// newTLSFiles returns nil for a client without TLS.
func newTLSFiles(s *settings, secure bool) (*tlsFiles, error) {
	f := &tlsFiles{ca: s.path("CA"), cert: s.path("CERT"), key: s.path("KEY"), serverName: s.get("SERVER_NAME")}
	if dir := s.path("TLS_DIR"); dir != "" {
		f.ca = cmp.Or(f.ca, filepath.Join(dir, "ca.crt"))
		for _, name := range []string{"client", "tls"} {
			base := filepath.Join(dir, name)
			if _, err := os.Stat(base + ".crt"); err == nil && f.cert == "" {
				f.cert, f.key = base+".crt", cmp.Or(f.key, base+".key")
			}
		}
	}
	switch mode := strings.ToLower(strings.TrimSpace(s.get("TLS"))); mode {
	case "required", "on", "true", "yes", "1":
		secure = true
	case "", "optional", "off", "false", "no", "0":
	default:
		return nil, invalid("QUORATE_TLS is %q; set it to required or off", mode)
	}
	if f.key != "" && f.cert == "" {
		return nil, invalid("there is a client key without its certificate; set QUORATE_CERT")
	}
	if !secure && f.ca == "" && f.cert == "" && f.serverName == "" {
		return nil, nil
	}
	return f, f.load()
}

func (f *tlsFiles) load() error {
	config := &tls.Config{ServerName: f.serverName, MinVersion: tls.VersionTLS12}
	if f.ca != "" {
		pem, err := readPEM(f.ca)
		if err != nil {
			return invalid("cannot read the CA certificate: %v", err)
		}
		config.RootCAs = x509.NewCertPool()
		if !config.RootCAs.AppendCertsFromPEM(pem) {
			return invalid("%s has no certificate in PEM format; use ca.crt of the cluster", f.ca)
		}
	}
	if f.cert != "" {
		cert, certErr := readPEM(f.cert)
		key, keyErr := readPEM(cmp.Or(f.key, f.cert))
		pair, err := tls.X509KeyPair(cert, key)
		if err != nil && bytes.Contains(key, []byte("ENCRYPTED")) {
			return invalid("the key in %s is encrypted; decrypt it with openssl pkey", cmp.Or(f.key, f.cert))
		}
		if err = cmp.Or(certErr, keyErr, err); err != nil {
			return invalid("cannot use the client certificate %s with the key in %s: %v", f.cert, cmp.Or(f.key, f.cert), err)
		}
		// Go would silently withhold a certificate of another CA. The member's refusal names the cause.
		config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &pair, nil }
	}
	f.last.Store(config)
	return nil
}

var pemBlock = regexp.MustCompile(`(?s)-----BEGIN .*?-----END [^-]*-----`)

// readPEM returns the blocks of a file, each on separate lines. Go silently skips blocks that were joined otherwise.
func readPEM(file string) ([]byte, error) {
	content, err := os.ReadFile(file)
	return bytes.Join(pemBlock.FindAll(content, -1), []byte("\n")), err
}

// tlsAdvice maps phrases in errors to the next step. gRPC passes on only the text of a failed handshake.
var tlsAdvice = [][2]string{
	{"does not look like a TLS handshake", "the member speaks plain text; connect without TLS, or turn it on there"},
	{"unknown authority", "the member's certificate is from another CA; set QUORATE_CA to ca.crt of the cluster"},
	{"x509: certificate has expired", "the member's certificate is out of date; renew it, or correct the clock"},
	{"x509: certificate is valid for", "the member's certificate has another name; set QUORATE_SERVER_NAME"},
	{"x509: cannot validate certificate for", "the member's certificate has another name; set QUORATE_SERVER_NAME"},
	{"tls: certificate required", "the member requires a client certificate; set QUORATE_CERT and QUORATE_KEY"},
	{"x509: ", "the member's certificate cannot be used"},
	{"remote error: tls: ", "the member refuses the TLS handshake; check the client certificate"},
}

// explainHandshake replaces the error of a new connection if TLS has caused it.
func explainHandshake(e *Error, address string) *Error {
	for _, each := range tlsAdvice {
		if strings.Contains(e.Message, each[0]) {
			return unusable("", "%s: %s (%s)", address, each[1], strings.TrimPrefix(e.Message, "no answer from "+address+": "))
		}
	}
	// A member without TLS just closes the connection. So does one that is stopping, so the error stays temporary.
	if strings.Contains(e.Message, "authentication handshake failed") {
		e.Message += "; if the member speaks plain text, connect without TLS"
	}
	// gRPC drops the reason with which a member refuses plain text. A member with too many connections refuses alike.
	if strings.Contains(e.Message, "not a settings frame") {
		e.Message += "; if the member needs TLS, set QUORATE_CA"
	}
	return e
}
