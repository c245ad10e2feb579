// The log lines about instances that get no calls. They quote no URL, header or body, which may hold secrets.

package quorate

import (
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"syscall"
)

func logStopped(logger *slog.Logger, instance, cause string) {
	logger.Warn("quorate: stopped calling the instance " + instance + ": " + cause)
}

func logResumed(logger *slog.Logger, instance string) {
	logger.Warn("quorate: calling the instance " + instance + " again")
}

// causeOf describes a failed call. It quotes only errors of known types, because others may quote the answer.
func (c *Client) causeOf(answer *http.Response, err error) string {
	var (
		socket      *net.OpError
		certificate *tls.CertificateVerificationError
		network     net.Error
		errno       syscall.Errno
	)
	switch {
	case answer != nil:
		return fmt.Sprint("it has answered with the status ", answer.StatusCode)
	case errors.As(err, &socket) && !c.hasOpened.Load(): // It may wrap an error of the program's dialer.
		return socket.Error()
	case errors.As(err, &errno):
		return errno.Error()
	case errors.As(err, &certificate):
		return certificate.Error()
	case errors.As(err, &network) && network.Timeout():
		return "it has not answered in time"
	}
	return "the connection has failed"
}
