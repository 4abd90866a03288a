package testhosts

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/sys/nshost"
)

// Host is an emulated machine.
type Host struct {
	*nshost.Host
	// Addresses holds the host's IP address on each LAN.
	Addresses []string
}

// Local is the real machine, for tests that need neither isolation nor root. It supports only Start,
// Run and Launch, and its processes do not end automatically.
var Local = &Host{Host: &nshost.Host{Name: "localhost"}, Addresses: []string{"127.0.0.1"}}

// tmpDir is the TMPDIR of processes on a host.
const tmpDir = "/mnt"

// boot creates a host without network links. See [nshost.Boot] for extraNamespaces.
func boot(name string, extraNamespaces uintptr) (*Host, error) {
	h, err := nshost.Boot(name, extraNamespaces)
	if err != nil {
		return nil, err
	}

	if err := h.Do(func() error { return unix.Mount("tmpfs", tmpDir, "tmpfs", 0, "") }); err != nil {
		h.Halt()
		return nil, fmt.Errorf("mount %s: %w", tmpDir, err)
	}
	h.Env = []string{"TMPDIR=" + tmpDir}
	return &Host{Host: h}, nil
}

// NetworkWrapper returns a command prefix that runs a program on the host's network, but with the files
// and PIDs of the real machine.
func (h *Host) NetworkWrapper() []string {
	return []string{"nsenter", "--net", "--target", fmt.Sprint(h.PID())}
}

// Leftovers lists the running processes, shared memory files, temporary files and Unix sockets that
// remain on the host.
func (h *Host) Leftovers() ([]string, error) {
	var all []string
	var errs []error
	for _, list := range []func() ([]string, error){h.listProcesses, h.listFiles, h.listUnixSockets} {
		left, err := list()
		all = append(all, left...)
		errs = append(errs, err)
	}
	return all, errors.Join(errs...)
}

// hostPath returns the path under which this process sees a file of the host.
func (h *Host) hostPath(name string) string {
	return fmt.Sprintf("/proc/%d/root%s", h.PID(), name)
}

// listProcesses describes the host's running processes, except init.
func (h *Host) listProcesses() ([]string, error) {
	files, err := filepath.Glob(h.hostPath("/proc/[0-9]*/cmdline"))
	if err != nil {
		return nil, err
	}

	var processes []string
	for _, file := range files {
		pid := filepath.Base(filepath.Dir(file))
		commandLine, err := os.ReadFile(file)
		exited := err != nil || len(commandLine) == 0 // zombies have an empty command line
		if pid == "1" || exited {
			continue
		}
		args := strings.ReplaceAll(strings.TrimRight(string(commandLine), "\x00"), "\x00", " ")
		processes = append(processes, fmt.Sprintf("process %s: %s", pid, args))
	}
	return processes, nil
}

// listFiles describes the host's shared memory files and temporary files.
func (h *Host) listFiles() ([]string, error) {
	var files []string
	var errs []error
	for _, dir := range []string{"/dev/shm", tmpDir} {
		entries, err := os.ReadDir(h.hostPath(dir))
		errs = append(errs, err)
		for _, entry := range entries {
			files = append(files, "file "+filepath.Join(dir, entry.Name()))
		}
	}
	return files, errors.Join(errs...)
}

// listUnixSockets describes the host's Unix sockets that have an address.
func (h *Host) listUnixSockets() ([]string, error) {
	const pathColumn = 7 // the last one; empty for a socket without an address
	table, err := os.ReadFile(fmt.Sprintf("/proc/%d/net/unix", h.PID()))

	var sockets []string
	for row := range strings.Lines(string(table)) {
		columns := strings.Fields(row)
		hasPath := len(columns) == pathColumn+1
		if hasPath && columns[0] != "Num" { // "Num" starts the heading
			sockets = append(sockets, "unix socket "+columns[pathColumn])
		}
	}
	return sockets, err
}

// limit limits the egress rate of an interface. It drops the packets that would wait longer than queue.
func (h *Host) limit(device, rate string, queue time.Duration) error {
	latency := fmt.Sprint(queue.Milliseconds(), "ms")
	return h.Run("", "tc", "qdisc", "replace", "dev", device, "root", "tbf", "rate", rate, "burst", "64kb", "latency", latency)
}

// port returns the name of the switch's end of the host's link to lan.
func (h *Host) port(lan LAN) string {
	return h.Name + "-" + lan.Name
}

// allPorts returns a pattern that matches the host's switch ports on all LANs.
func (h *Host) allPorts() string {
	return h.Name + "-*"
}
