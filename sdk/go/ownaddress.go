// The address under which others reach this program, for an instance that names none.

package quorate

import (
	"context"
	"net"
	"net/netip"
	"strings"
	"time"
)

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
