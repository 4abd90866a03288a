// Package emulate runs a command on several hosts that are namespaces of one Linux machine, and connects
// them by the network that a [Spec] describes. docs/internals/design.md gives the reasons.
//
// [Isolate] restarts the command as the first process of a PID namespace. That copy calls [Start], which
// makes it the first host and creates the others. However it ends, the kernel then kills every process on
// the hosts and removes their devices and temporary files.
package emulate

import (
	"fmt"
	"time"
)

const (
	// MaxHosts is the largest number of hosts. All namespaces share one ARP table, of 1,024 entries by default.
	MaxHosts = 32
	// MaxDelay is the longest delay between two hosts. A round trip must take less than TCP's first timeout of 1 s.
	MaxDelay = 400 * time.Millisecond

	// PrivateDir is the directory of which each host has its own. It is also the host's TMPDIR.
	PrivateDir = "/dev/shm"
	// Login is a program on the first host that runs a command on any host, with the arguments of ssh.
	Login = PrivateDir + "/login"
)

// subnet is the /24 prefix of the hosts' addresses.
const subnet = "10.88.0"

// Hosts returns the addresses of n hosts. They are also their names, so that no resolver is needed.
func Hosts(n int) []string {
	var hosts []string
	for i := range n {
		hosts = append(hosts, fmt.Sprintf("%s.%d", subnet, i+1))
	}
	return hosts
}
