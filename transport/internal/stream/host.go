package stream

import (
	"fmt"
	"hash/fnv"
	"os"
	"strings"
	"sync"
)

// HostID names this machine and network namespace: two containers on one
// machine share neither a loopback interface nor abstract unix sockets. It holds
// no '|' and no ','.
func HostID() string {
	name, _ := os.Hostname()
	boot := bootID()
	if boot == "" {
		return replaceSeparators(name)
	}
	ns, err := os.Readlink("/proc/thread-self/ns/net")
	if err != nil { // an old kernel, or another that poses as Linux
		ns, _ = os.Readlink("/proc/self/ns/net")
	}
	h := fnv.New64a()
	fmt.Fprint(h, boot, ns)
	return replaceSeparators(fmt.Sprintf("%s-%x", name, h.Sum64()))
}

// bootID is read once: later there may be no descriptor for it, and the host would have another name.
var bootID = sync.OnceValue(func() string {
	b, _ := os.ReadFile("/proc/sys/kernel/random/boot_id")
	return string(b)
})

// replaceSeparators keeps the separators of an endpoint out of a host name.
func replaceSeparators(s string) string {
	return strings.Map(func(r rune) rune {
		if r == '|' || r == ',' {
			return '_'
		}
		return r
	}, s)
}
