package rendezvous

import (
	"fmt"
	"net"
	"os"
	"strings"
	"sync"

	"github.com/ringo-ccl/ringo/internal/connlimit"
	"github.com/ringo-ccl/ringo/internal/hostinfo"
)

// pidNamespace returns a globally unique ID of this process's PID namespace, or "" if unknown.
var pidNamespace = sync.OnceValue(func() string {
	boot, err1 := os.ReadFile("/proc/sys/kernel/random/boot_id")
	name, err2 := os.Readlink("/proc/self/ns/pid")
	if err1 != nil || err2 != nil {
		return ""
	}
	return strings.TrimSpace(string(boot)) + " " + name
})

// isCPUStarved reports whether the peer g is a process on this host with a runnable thread. Such a
// peer is assumed to miss heartbeats for lack of CPU time.
func isCPUStarved(conn net.Conn, g hello) bool {
	local, remote := connlimit.AddrOf(conn.LocalAddr()), connlimit.AddrOf(conn.RemoteAddr())
	if !local.IsValid() || local != remote || g.PIDNamespace == "" || g.PIDNamespace != pidNamespace() {
		return false
	}
	threads, _ := os.ReadDir(fmt.Sprintf("/proc/%d/task", g.PID))
	for _, t := range threads {
		if p, err := hostinfo.ReadProcess(fmt.Sprintf("%d/task/%s", g.PID, t.Name())); err == nil && p.State == "R" {
			return true
		}
	}
	return false
}
