package rendezvous

import (
	"fmt"
	"net"
	"os"

	"github.com/ringo-ccl/ringo/internal/net/connlimit"
	"github.com/ringo-ccl/ringo/internal/sys/hostinfo"
)

// maxLoadPerCPU is the number of runnable threads per CPU above which a host is overloaded.
const maxLoadPerCPU = 32

// locate determines whether the process that sent h on conn can be observed from this one.
func (h *hello) locate(conn net.Conn) {
	// Behind a proxy, the peer's end of its connection is not the remote end of this one.
	ip := connlimit.AddrOf(conn.LocalAddr())
	withinHost := ip.IsValid() && ip == connlimit.AddrOf(conn.RemoteAddr())
	h.direct = withinHost && h.Addr == conn.RemoteAddr().String()

	// If neither side knows its PID namespace, only a direct connection shows that they share a
	// host. The peer has just spoken, so a PID that appears to have exited is not trusted.
	sameNamespace := h.PIDNamespace == hostinfo.PIDNamespace()
	sameHost := h.direct || (h.PIDNamespace != "" && h.Host == hostname())
	h.local = h.PID > 0 && sameNamespace && sameHost && !hostinfo.Exited(h.PID)
}

// exited reports whether the peer was a process on this host and is gone.
func (h hello) exited() bool {
	return h.local && hostinfo.Exited(h.PID)
}

// starved reports whether the peer is a directly connected process on this host with a runnable
// thread, or one that is not stopped while the host is overloaded. Such a peer is assumed to be silent
// for lack of CPU time.
func (h hello) starved() bool {
	if !h.local || !h.direct {
		return false
	}

	p, err := hostinfo.ReadProcess(fmt.Sprint(h.PID))
	sleeping := err == nil && p.State == "S"
	if sleeping && overloaded() {
		return true // its message may be waiting for a goroutine of this process to run
	}
	return hasRunnableThread(h.PID)
}

func hasRunnableThread(pid int) bool {
	threads, _ := os.ReadDir(fmt.Sprintf("/proc/%d/task", pid)) // none without /proc
	for _, thread := range threads {
		p, err := hostinfo.ReadProcess(fmt.Sprintf("%d/task/%s", pid, thread.Name()))
		if err == nil && p.State == "R" {
			return true
		}
	}
	return false
}

// overloaded reports whether the load exceeds maxLoadPerCPU, now or on average over the last minute.
func overloaded() bool {
	// The file begins with three load averages and the runnable threads, as in "0.52 0.58 0.59 3/467".
	var lastMinute, unused float64
	var runnable int
	text, _ := os.ReadFile("/proc/loadavg")
	_, _ = fmt.Sscanf(string(text), "%f %f %f %d", &lastMinute, &unused, &unused, &runnable) // zero without /proc

	load := max(int(lastMinute), runnable)
	return load > maxLoadPerCPU*hostinfo.OnlineCPUs()
}
