package rendezvous

import (
	"errors"
	"fmt"
	"net"
	"os"
	"strconv"
	"strings"
	"sync"
	"syscall"

	"github.com/ringo-ccl/ringo/internal/connlimit"
	"github.com/ringo-ccl/ringo/internal/hostinfo"
)

// pidNamespace returns a globally unique ID of this process's PID namespace, or "" without /proc.
var pidNamespace = sync.OnceValue(func() string {
	boot, err1 := os.ReadFile("/proc/sys/kernel/random/boot_id")
	name, err2 := os.Readlink("/proc/self/ns/pid")
	if err1 != nil || err2 != nil {
		return ""
	}
	return strings.TrimSpace(string(boot)) + " " + name
})

// locate determines whether the process that sent g on conn can be observed from this one.
func (g *hello) locate(conn net.Conn) {
	ip := connlimit.AddrOf(conn.LocalAddr())
	g.direct = ip.IsValid() && ip == connlimit.AddrOf(conn.RemoteAddr()) && g.Addr == conn.RemoteAddr().String()
	g.local = g.PID > 0 && g.PIDNamespace == pidNamespace() &&
		(g.direct || g.PIDNamespace != "" && g.Host == hostname()) && processExists(g.PID)
}

func processExists(pid int) bool {
	p, err := os.FindProcess(pid)
	if err != nil {
		return true // no evidence
	}
	defer p.Release()
	return !errors.Is(p.Signal(syscall.Signal(0)), os.ErrProcessDone)
}

// exited reports whether the peer was a process on this host and is gone.
func (g hello) exited() bool {
	if !g.local {
		return false
	}
	p, err := hostinfo.ReadProcess(strconv.Itoa(g.PID))
	return err == nil && p.State == "Z" || !processExists(g.PID)
}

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
