package rendezvous

import (
	"fmt"
	"net"
	"os"
	"runtime"

	"github.com/ringo-ccl/ringo/internal/net/connlimit"
	"github.com/ringo-ccl/ringo/internal/sys/hostinfo"
)

// locate determines whether the process that sent h on conn can be observed from this one.
func (h *hello) locate(conn net.Conn) {
	ip := connlimit.AddrOf(conn.LocalAddr())
	h.direct = ip.IsValid() && ip == connlimit.AddrOf(conn.RemoteAddr()) && h.Addr == conn.RemoteAddr().String()
	h.local = h.PID > 0 && h.PIDNamespace == hostinfo.PIDNamespace() &&
		(h.direct || h.PIDNamespace != "" && h.Host == hostname()) && !hostinfo.Exited(h.PID)
}

// exited reports whether the peer was a process on this host and is gone.
func (h hello) exited() bool { return h.local && hostinfo.Exited(h.PID) }

// starved reports whether the peer is a directly connected process on this host with a runnable
// thread, or one that is not stopped while the host is overloaded. Such a peer is assumed to be silent
// for lack of CPU time.
func (h hello) starved() bool {
	if !h.local || !h.direct {
		return false
	}
	if p, err := hostinfo.ReadProcess(fmt.Sprint(h.PID)); err == nil && p.State == "S" && overloaded() {
		return true // its message may be waiting for a goroutine of this process to run
	}
	threads, _ := os.ReadDir(fmt.Sprintf("/proc/%d/task", h.PID))
	for _, t := range threads {
		if p, err := hostinfo.ReadProcess(fmt.Sprintf("%d/task/%s", h.PID, t.Name())); err == nil && p.State == "R" {
			return true
		}
	}
	return false
}

// overloaded reports whether the host has more than 32 runnable threads per CPU, now or on average
// over the last minute.
func overloaded() bool {
	var average, unused float64
	var runnable int
	text, _ := os.ReadFile("/proc/loadavg")
	_, _ = fmt.Sscanf(string(text), "%f %f %f %d", &average, &unused, &unused, &runnable) // zero without /proc
	return max(int(average), runnable) > 32*runtime.NumCPU()
}
