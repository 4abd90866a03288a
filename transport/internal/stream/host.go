//go:build unix

package stream

import (
	"fmt"
	"hash/fnv"
	"net"
	"os"
	"strings"

	"github.com/ringo-ccl/ringo/internal/sys/hostinfo"
)

// HostID returns an identifier for this machine and network namespace. The namespace matters
// because containers share neither the loopback interface nor abstract Unix sockets. The result
// contains no '|' or ','.
func HostID() string {
	name, _ := os.Hostname()
	boot := hostinfo.BootID()
	if boot == "" { // no /proc
		return replaceSeparators(name)
	}

	ns, err := os.Readlink("/proc/thread-self/ns/net")
	if err != nil { // old kernel or Linux emulation
		ns, _ = os.Readlink("/proc/self/ns/net")
	}

	h := fnv.New64a()
	fmt.Fprint(h, boot, ns)
	return replaceSeparators(fmt.Sprintf("%s-%x", name, h.Sum64()))
}

// replaceSeparators replaces the characters that delimit the fields of an endpoint.
func replaceSeparators(s string) string {
	return strings.Map(func(r rune) rune {
		if r == '|' || r == ',' {
			return '_'
		}
		return r
	}, s)
}

// IsSameHost reports whether nc is a Unix socket or has the same IP address at both ends.
func IsSameHost(nc net.Conn) bool {
	local, localIsTCP := nc.LocalAddr().(*net.TCPAddr)
	remote, remoteIsTCP := nc.RemoteAddr().(*net.TCPAddr)
	if !localIsTCP || !remoteIsTCP {
		return true
	}
	return local.IP.Equal(remote.IP)
}
