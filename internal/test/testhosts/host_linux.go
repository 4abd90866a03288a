package testhosts

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// Host is an emulated machine.
type Host struct {
	// Name is the host name.
	Name string
	// Addresses holds the host's IP address on each LAN.
	Addresses []string

	cloneFlags uintptr   // namespaces that the host owns
	init       *exec.Cmd // PID 1 of the host; its exit kills all other processes there
	initStdin  io.Closer // init exits when this pipe closes, including when this process dies
	pidfd      int       // pidfd of init, for setns(2)
}

// Local is the real machine, for tests that need neither isolation nor root. It supports only Start,
// Run and Launch, and its processes do not end automatically.
var Local = &Host{Name: "localhost", Addresses: []string{"127.0.0.1"}}

// The namespaces to create. The switch stays in the parent PID namespace so that it can refer to
// the hosts by PID.
const (
	switchNamespaces = unix.CLONE_NEWNET | unix.CLONE_NEWNS | unix.CLONE_NEWUTS
	hostNamespaces   = switchNamespaces | unix.CLONE_NEWIPC | unix.CLONE_NEWPID
)

const (
	tmpDir     = "/mnt" // the TMPDIR of processes on a host
	cgroupRoot = "/sys/fs/cgroup"
)

// boot creates a host with the given namespaces and no network links.
func boot(name string, cloneFlags uintptr) (*Host, error) {
	h := &Host{
		Name:       name,
		cloneFlags: cloneFlags,
		init:       exec.Command("cat"), // does nothing until its input closes
		pidfd:      -1,
	}
	h.init.SysProcAttr = &syscall.SysProcAttr{Cloneflags: cloneFlags, Setpgid: true, PidFD: &h.pidfd}

	stdin, err := h.init.StdinPipe()
	if err != nil {
		return nil, err
	}
	h.initStdin = stdin
	if err := h.init.Start(); err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}

	if err := h.Do(h.setUp); err != nil {
		h.halt()
		return nil, err
	}
	return h, nil
}

// setUp mounts the host's private file systems and sets its name. It must run on the host.
func (h *Host) setUp() error {
	// Otherwise the mounts below could propagate to the real machine.
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
		return fmt.Errorf("make mounts private: %w", err)
	}

	// Mounting a new /sys hides the cgroup tree, so keep a reference and bind it back.
	cgroupFD, err := unix.Open(cgroupRoot, unix.O_PATH, 0)
	if err != nil {
		return fmt.Errorf("open %s: %w", cgroupRoot, err)
	}
	defer unix.Close(cgroupFD)

	mounts := []struct{ fsType, dir string }{
		{"sysfs", "/sys"}, // lists the network interfaces of the namespace that mounted it
		{"tmpfs", "/dev/shm"},
		{"tmpfs", tmpDir},
	}
	for _, m := range mounts {
		if err := unix.Mount(m.fsType, m.dir, m.fsType, 0, ""); err != nil {
			return fmt.Errorf("mount %s: %w", m.dir, err)
		}
	}
	hiddenCgroups := fmt.Sprintf("/proc/self/fd/%d", cgroupFD)
	if err := unix.Mount(hiddenCgroups, cgroupRoot, "", unix.MS_BIND|unix.MS_REC, ""); err != nil {
		return fmt.Errorf("mount %s: %w", cgroupRoot, err)
	}

	return unix.Sethostname([]byte(h.Name))
}

// halt destroys the host.
func (h *Host) halt() {
	h.initStdin.Close()
	_ = h.init.Wait() // the exit status is irrelevant
	unix.Close(h.pidfd)
}

// Start is like cmd.Start but runs cmd on the host, with the host's TMPDIR.
func (h *Host) Start(cmd *exec.Cmd) error {
	if h == Local {
		return cmd.Start()
	}

	if cmd.Dir == "" { // entering a mount namespace resets the working directory
		dir, err := os.Getwd()
		if err != nil {
			return err
		}
		cmd.Dir = dir
	}
	cmd.Env = append(cmd.Environ(), "TMPDIR="+tmpDir)

	if cmd.SysProcAttr == nil {
		cmd.SysProcAttr = &syscall.SysProcAttr{}
	}
	cmd.SysProcAttr.Setpgid = true // deliver Ctrl-C only to the test process

	return h.Do(cmd.Start)
}

// Do calls f on a thread in the host's namespaces, so sockets that f opens belong to the host.
func (h *Host) Do(f func() error) error {
	done := make(chan error)
	go func() {
		if err := h.enter(); err != nil {
			done <- err
			return
		}
		done <- f()
	}()

	if err := <-done; err != nil {
		return fmt.Errorf("%s: %w", h.Name, err)
	}
	return nil
}

// enter moves the calling goroutine into the host's namespaces for the rest of its life.
func (h *Host) enter() error {
	runtime.LockOSThread() // never unlocked, so the thread exits with the goroutine

	// A thread cannot change its mount namespace while it shares its root and working directory
	// with other threads.
	if err := unix.Unshare(unix.CLONE_FS); err != nil {
		return err
	}
	return unix.Setns(h.pidfd, int(h.cloneFlags))
}

// NetworkWrapper returns a command prefix that runs a program on the host's network, but with the files
// and PIDs of the real machine.
func (h *Host) NetworkWrapper() []string {
	return []string{"nsenter", "--net", "--target", fmt.Sprint(h.init.Process.Pid)}
}

// Run runs a command on the host with input as its stdin. Errors include the command's output.
func (h *Host) Run(input, name string, args ...string) error {
	var output strings.Builder
	cmd := exec.Command(name, args...)
	cmd.Stdin = strings.NewReader(input)
	cmd.Stdout = &output
	cmd.Stderr = &output

	err := h.Start(cmd)
	if err == nil {
		err = cmd.Wait()
	}
	if err != nil {
		return fmt.Errorf("%s: %s %s: %w: %s", h.Name, name, strings.Join(args, " "), err, strings.TrimSpace(output.String()))
	}
	return nil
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
	return fmt.Sprintf("/proc/%d/root%s", h.init.Process.Pid, name)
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
	table, err := os.ReadFile(fmt.Sprintf("/proc/%d/net/unix", h.init.Process.Pid))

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
