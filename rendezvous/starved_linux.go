package rendezvous

import (
	"fmt"
	"net"
	"os"
	"strings"
	"sync"

	"github.com/ringo-ccl/ringo/internal/connlimit"
)

// pidNamespace tells the processes among which this one's number is valid: of one start of one machine, and of one
// namespace. It is empty if the system does not say.
var pidNamespace = sync.OnceValue(func() string {
	boot, err1 := os.ReadFile("/proc/sys/kernel/random/boot_id")
	name, err2 := os.Readlink("/proc/self/ns/pid")
	if err1 != nil || err2 != nil {
		return ""
	}
	return strings.TrimSpace(string(boot)) + " " + name
})

// isCPUStarved says that the other end of conn, which has greeted with g, is a process of this machine that waits
// for a processor. It is late and not frozen, whatever it fails to answer.
func isCPUStarved(conn net.Conn, g hello) bool {
	local, remote := connlimit.AddrOf(conn.LocalAddr()), connlimit.AddrOf(conn.RemoteAddr())
	if !local.IsValid() || local != remote || g.PIDNamespace == "" || g.PIDNamespace != pidNamespace() {
		return false
	}
	threads, _ := os.ReadDir(fmt.Sprintf("/proc/%d/task", g.PID))
	for _, t := range threads {
		if p, err := readProcess(fmt.Sprintf("%d/task/%s", g.PID, t.Name())); err == nil && p.state == "R" {
			return true
		}
	}
	return false
}
