package hostinfo

import (
	"fmt"
	"hash/fnv"
	"os"
	"strings"
)

// HostID identifies the host of the calling thread, which is its machine and its network namespace. Names alone would
// not do, because machines that are cloned from one image often have the same name. The namespace matters because
// containers share neither the loopback interface nor abstract Unix sockets. The result contains no '|' or ','.
func HostID() string {
	name, _ := os.Hostname()
	boot := BootID()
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

// replaceSeparators replaces the characters that delimit the fields of a transport's address.
func replaceSeparators(s string) string {
	return strings.Map(func(r rune) rune {
		if r == '|' || r == ',' {
			return '_'
		}
		return r
	}, s)
}
