package quorate_test

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"quorate.invalid/quorate"
)

func echo(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	fmt.Fprintf(w, "%s %s %s", r.Proto, r.Host, body)
}

// serviceOf returns a service that prefers the first server.
func serviceOf(t *testing.T, name string, servers ...*httptest.Server) *quorate.Service {
	ctx, q := connect(t)
	for i, server := range servers {
		t.Cleanup(server.Close)
		id, port := fmt.Sprint(i), server.Listener.Addr().(*net.TCPAddr).Port
		must(q.Register(ctx, quorate.Instance{Service: name, ID: id, Zone: id, Address: "127.0.0.1", Port: port}, quorate.TTL(patience), quorate.Drain(0)))
	}
	return must(q.Service(ctx, name, quorate.PreferZone("0")))
}

// clientOf dials without the limit of 1 s, which a busy machine can miss.
func clientOf(server *httptest.Server, services ...*quorate.Service) *http.Client {
	base := server.Client().Transport.(*http.Transport)
	base.DialContext = func(_ context.Context, network, address string) (net.Conn, error) {
		if !strings.HasPrefix(address, "127.0.0.1:") {
			return nil, fmt.Errorf("%s is no instance", address)
		}
		return net.Dial(network, address)
	}
	return &http.Client{Transport: quorate.NewTransport(base, services...)}
}

func bodyOf(answer *http.Response, err error) string {
	defer must(answer, err).Body.Close()
	return string(must(io.ReadAll(answer.Body)))
}

// streamOf returns a body that can be read once, and not after its Close.
func streamOf(text string) io.Reader {
	reader, writer := io.Pipe()
	go func() { writer.CloseWithError(errorOf(io.WriteString(writer, text))) }()
	return reader
}

func TestHTTPSChecksTheNameOfTheService(t *testing.T) {
	t.Parallel()
	plain, secure := httptest.NewServer(http.HandlerFunc(echo)), httptest.NewUnstartedServer(http.HandlerFunc(echo))
	secure.EnableHTTP2 = true
	secure.StartTLS()
	// The certificate of httptest has this name and the loopback address.
	name := secure.Certificate().DNSNames[0]
	client := clientOf(secure, serviceOf(t, name, plain, secure), serviceOf(t, "impostor", secure))
	wantEqual(t, "a stream after a failed handshake", bodyOf(client.Post("https://"+name, "", streamOf("x"))), "HTTP/2.0 "+name+" x")
	wantText(t, errorOf(client.Get("https://impostor")), "not impostor")
	wantEqual(t, "another host", bodyOf(client.Get(plain.URL)), "HTTP/1.1 "+plain.Listener.Addr().String()+" ")
}

func TestUsedBodyAndCancelAreNotRepeated(t *testing.T) {
	t.Parallel()
	cancels := make(chan context.CancelFunc, 1)
	busy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if io.Copy(io.Discard, r.Body); r.Method == http.MethodGet {
			(<-cancels)()
			<-r.Context().Done()
		}
		http.Error(w, "busy", http.StatusServiceUnavailable)
	}))
	client := clientOf(busy, serviceOf(t, "used.invalid", busy, httptest.NewServer(http.HandlerFunc(echo))))
	// Five failures would send the next request to the other instance.
	for range 5 {
		ctx, cancel := context.WithCancel(t.Context())
		cancels <- cancel
		wantText(t, errorOf(client.Do(must(http.NewRequestWithContext(ctx, http.MethodGet, "http://used.invalid", nil)))), "canceled")
	}
	wantEqual(t, "the answer", bodyOf(client.Do(must(http.NewRequest(http.MethodPut, "http://used.invalid", streamOf("x"))))), "busy\n")
}
