// The address under which others reach this program, for an instance that names none.

package quorate

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"strings"
	"syscall"
	"time"

	"google.golang.org/protobuf/proto"
)

// windowsAddressNotAvailable is WSAEADDRNOTAVAIL, which Go does not map to [syscall.EADDRNOTAVAIL].
const windowsAddressNotAvailable = syscall.Errno(10049)

// The lookup of a member's name gets this time. A member beside the program has a name that resolves at once.
const routeLookupWait = 2 * time.Second

// isUnspecified reports whether address is empty, or means all interfaces.
func isUnspecified(address string) bool {
	parsed, _ := netip.ParseAddr(strings.Trim(address, "[]"))
	return address == "" || parsed.Unmap().IsUnspecified()
}

// ownAddress chooses between local, the program's end of its connection to a member, and the route to the address that the
// member announces. A program beside a member of a real cluster must not publish a loopback address.
func ownAddress(local netip.Addr, announced string, routeTo func(string) (netip.Addr, error)) string {
	if local.IsLoopback() && announced != "" {
		if other, err := routeTo(announced); err == nil && !other.IsLoopback() {
			local = other
		}
	}
	return local.Unmap().WithZone("").String()
}

func (cn *conn) ownAddress(ctx context.Context) string {
	return ownAddress(cn.local, cn.announced, func(address string) (netip.Addr, error) {
		ctx, cancel := context.WithTimeout(ctx, routeLookupWait)
		defer cancel()
		socket, err := new(net.Dialer).DialContext(ctx, "udp", address) // It sends nothing.
		if err != nil {
			return netip.Addr{}, err
		}
		defer socket.Close()
		return socket.LocalAddr().(*net.UDPAddr).AddrPort().Addr(), nil
	})
}

// isGone reports whether the host has lost an IP address, as after a new lease of DHCP.
func isGone(address string) bool {
	socket, err := net.ListenPacket("udp", net.JoinHostPort(address, "0"))
	if err == nil {
		socket.Close()
	}
	return errors.Is(err, syscall.EADDRNOTAVAIL) || errors.Is(err, windowsAddressNotAvailable)
}

// lacksAddress reports whether the client must find the address, for the first time or again.
func (r *Registration) lacksAddress() bool {
	address := r.current().Address
	return r.findsAddress && (address == "" || isGone(address))
}

// followAddress checks the address as often as heartbeats are sent, because a stream over loopback outlasts its loss.
// It runs beside the stream, so that a slow lookup delays no heartbeat.
func (r *Registration) followAddress(stream context.Context, find func(context.Context) string) {
	for r.client.sleep(stream, r.ttl/3) {
		if r.lacksAddress() {
			r.setAddress(find(stream))
		}
	}
}

// setAddress never replaces a lost address with loopback. The host would never lose that, so the search would end for good.
func (r *Registration) setAddress(address string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if known := r.instance.Address; known == "" || known != address && !net.ParseIP(address).IsLoopback() {
		r.instance = proto.CloneOf(r.instance)
		r.instance.Address = address
		offer(r.changed, struct{}{})
	}
}
