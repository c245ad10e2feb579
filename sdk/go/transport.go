// HTTP by service name. A request that may have reached an instance is repeated only if it is idempotent.

package quorate

import (
	"cmp"
	"context"
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"slices"
	"strings"
	"sync/atomic"
	"time"
)

const (
	// Attempts that found no connection do not count.
	httpAttemptsMax = 4
	// A dead host does not refuse connections, so the next instance gets its turn after this time.
	connectTimeout = time.Second
)

// Transport is an [http.RoundTripper] that sends "http://orders/path" to an instance of the service orders.
//
// If an instance accepts no connection, each request tries the others. After a broken connection, a timeout of the base
// transport, or the status 502, 503 or 504, only an idempotent request does so: up to 4 attempts, within a budget. Its body
// needs [http.Request.GetBody]. Instances that fail rest, as after [Service.ReportFailure].
//
// The Host header and the name for TLS are that of the service. Instances are called without a proxy.
type Transport struct {
	base   http.RoundTripper
	routes map[string]route
}

type route struct {
	service   *Service
	transport *http.Transport
}

// NewTransport returns a transport for these services, with the settings of base. Requests for other hosts go to base
// unchanged. A nil base means [http.DefaultTransport].
func NewTransport(base *http.Transport, services ...*Service) *Transport {
	t := &Transport{base: base, routes: map[string]route{}}
	if base == nil {
		t.base = http.DefaultTransport
		// A library for tracing may have wrapped the default.
		if base, _ = t.base.(*http.Transport); base == nil {
			base = &http.Transport{IdleConnTimeout: 90 * time.Second, TLSHandshakeTimeout: 10 * time.Second}
		}
	}
	for _, s := range services {
		t.routes[s.name] = route{s, instanceTransport(base, s.name)}
	}
	return t
}

func instanceTransport(base *http.Transport, service string) *http.Transport {
	t := base.Clone()
	t.Proxy = nil
	t.TLSClientConfig = cmp.Or(t.TLSClientConfig, new(tls.Config))
	t.TLSClientConfig.ServerName = cmp.Or(t.TLSClientConfig.ServerName, service)
	// A dialer turns HTTP/2 off, although the cloned TLS settings still offer it.
	t.ForceAttemptHTTP2 = t.ForceAttemptHTTP2 || slices.Contains(t.TLSClientConfig.NextProtos, "h2")
	dial := t.DialContext
	if dial == nil {
		dial = new(net.Dialer).DialContext
	}
	t.DialContext = func(ctx context.Context, network, address string) (net.Conn, error) {
		ctx, cancel := context.WithTimeout(ctx, connectTimeout)
		defer cancel()
		return dial(ctx, network, address)
	}
	return t
}

// CloseIdleConnections serves [http.Client.CloseIdleConnections].
func (t *Transport) CloseIdleConnections() {
	(&http.Client{Transport: t.base}).CloseIdleConnections()
	for _, r := range t.routes {
		r.transport.CloseIdleConnections()
	}
}

// RoundTrip returns the answer or error of the last instance that the request has reached or tried.
// Without an instance, it returns [ErrInstanceNotFound].
func (t *Transport) RoundTrip(request *http.Request) (*http.Response, error) {
	r, declared := t.routes[strings.ToLower(request.URL.Hostname())]
	if !declared {
		return t.base.RoundTrip(request)
	}
	var answer *http.Response
	unsent, tried, attempts := request.Body, map[*backend]bool{}, 0
	chosen, err := r.service.choose(nil)
	for more := err == nil; more; {
		tried[chosen.backend] = true
		e := &exchange{ReadCloser: unsent}
		var next *http.Response
		if next, err = e.run(r.transport, request, chosen.Authority()); next != nil {
			if answer != nil {
				answer.Body.Close()
			}
			answer, next.Request = next, request
		}
		if e.usedBody.Load() {
			unsent = nil
		}
		v := e.verdict(request.Context(), next)
		if r.service.settle(chosen, v, func() string { return r.service.client.causeOf(next, err) }); v == failed {
			attempts++
		}
		again := v == unreachable || v == failed && attempts < httpAttemptsMax && isIdempotent(request.Method) && r.service.mayRetry()
		if !again || isOver(request.Context()) || !rewind(request, &unsent) {
			break
		}
		other, none := r.service.choose(tried)
		chosen, more = other, none == nil
	}
	if unsent != nil {
		unsent.Close()
	}
	if answer == nil {
		return nil, err
	}
	if err != nil && isOver(request.Context()) {
		answer.Body.Close()
		return nil, err
	}
	return answer, nil
}

// rewind replaces a body that was used, and reports whether the request can be sent again.
func rewind(request *http.Request, body *io.ReadCloser) bool {
	if *body != nil || request.Body == nil || request.Body == http.NoBody {
		return true
	}
	if request.GetBody == nil {
		return false
	}
	fresh, err := request.GetBody()
	if err == nil {
		*body = fresh
	}
	return err == nil
}

func isIdempotent(method string) bool {
	switch method {
	case "", http.MethodGet, http.MethodHead, http.MethodOptions, http.MethodTrace, http.MethodPut, http.MethodDelete:
		return true
	}
	return false
}

// isOver reads the clock, because the timeout of an http.Client can cancel a request just before its context ends.
func isOver(ctx context.Context) bool {
	deadline, limited := ctx.Deadline()
	return ctx.Err() != nil || limited && !time.Now().Before(deadline)
}

// exchange is one attempt. It also wraps the request's body, which stays open for the next attempt unless this one connects.
type exchange struct {
	io.ReadCloser
	connecting, usedBody, bodyFailed atomic.Bool
}

func (e *exchange) Read(buffer []byte) (int, error) {
	n, err := e.ReadCloser.Read(buffer)
	if err != nil && err != io.EOF {
		e.bodyFailed.Store(true)
	}
	return n, err
}

func (e *exchange) Close() error {
	if !e.usedBody.Load() {
		return nil
	}
	return e.ReadCloser.Close()
}

func (e *exchange) run(transport *http.Transport, request *http.Request, authority string) (*http.Response, error) {
	// If an idle connection has ended and a repetition is safe, net/http asks for a second connection.
	out := request.Clone(httptrace.WithClientTrace(request.Context(), &httptrace.ClientTrace{
		GetConn: func(string) { e.connecting.Store(true) },
		GotConn: func(httptrace.GotConnInfo) {
			e.usedBody.Store(true)
			e.connecting.Store(false)
		},
	}))
	out.Host, out.URL.Host = cmp.Or(request.Host, request.URL.Host), authority
	if out.Body != nil && out.Body != http.NoBody {
		out.Body = e
	}
	return transport.RoundTrip(out)
}

func (e *exchange) verdict(ctx context.Context, answer *http.Response) verdict {
	switch {
	case answer != nil && answer.StatusCode >= http.StatusBadGateway && answer.StatusCode <= http.StatusGatewayTimeout:
		return failed
	case answer != nil:
		return succeeded
	case ctx.Err() == context.Canceled || e.bodyFailed.Load():
		return abandoned
	case e.connecting.Load() && !isOver(ctx):
		return unreachable
	case e.connecting.Load() || e.usedBody.Load():
		return failed
	}
	return abandoned // net/http has refused the request itself.
}
