//go:build unix

package stream

import "net"

// IsSameHost reports whether nc is a Unix socket or has the same IP address at both ends.
func IsSameHost(nc net.Conn) bool {
	local, localIsTCP := nc.LocalAddr().(*net.TCPAddr)
	remote, remoteIsTCP := nc.RemoteAddr().(*net.TCPAddr)
	if !localIsTCP || !remoteIsTCP {
		return true
	}
	return local.IP.Equal(remote.IP)
}
