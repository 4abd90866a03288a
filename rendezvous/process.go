package rendezvous

import (
	"fmt"
	"net"
	"os"

	"github.com/ringo-ccl/ringo/internal/connlimit"
	"github.com/ringo-ccl/ringo/internal/hostinfo"
)

// locate determines whether the process that sent g on conn can be observed from this one.
func (g *hello) locate(conn net.Conn) {
	ip := connlimit.AddrOf(conn.LocalAddr())
	g.direct = ip.IsValid() && ip == connlimit.AddrOf(conn.RemoteAddr()) && g.Addr == conn.RemoteAddr().String()
	g.local = g.PID > 0 && g.PIDNamespace == hostinfo.PIDNamespace() &&
		(g.direct || g.PIDNamespace != "" && g.Host == hostname()) && !hostinfo.Exited(g.PID)
}

// exited reports whether the peer was a process on this host and is gone.
func (g hello) exited() bool { return g.local && hostinfo.Exited(g.PID) }

// starved reports whether the peer is a directly connected process on this host with a runnable
// thread. Such a peer is assumed to be silent for lack of CPU time.
func (g hello) starved() bool {
	if !g.local || !g.direct {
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
