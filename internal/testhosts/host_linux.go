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

	"golang.org/x/sys/unix"
)

// Host is a machine as far as its processes can tell.
type Host struct {
	// Name is what the host is called.
	Name string
	// Addresses are the host's own, one for each Wire.
	Addresses []string

	cloneFlags uintptr   // its namespaces
	init       *exec.Cmd // process 1 of the host: when it ends, the kernel kills all others
	initStdin  io.Closer // what init reads; it ends when this closes, also because this process was killed
	pidfd      int       // descriptor of init, by which others enter
}

// What hosts have of their own. The switch tells processes of all hosts apart.
const (
	switchNamespaces = unix.CLONE_NEWNET | unix.CLONE_NEWNS | unix.CLONE_NEWUTS
	hostNamespaces   = switchNamespaces | unix.CLONE_NEWIPC | unix.CLONE_NEWPID
)

// tmpDir is where a host's processes have their temporary files.
const tmpDir = "/mnt"

// boot makes a host without cables, with namespaces of its own.
func boot(name string, cloneFlags uintptr) (*Host, error) {
	h := &Host{Name: name, cloneFlags: cloneFlags, pidfd: -1, init: exec.Command("cat")}
	h.init.SysProcAttr = &syscall.SysProcAttr{Cloneflags: cloneFlags, Setpgid: true, PidFD: &h.pidfd}
	in, err := h.init.StdinPipe()
	if err != nil {
		return nil, err
	}
	h.initStdin = in
	if err := h.init.Start(); err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	if err := h.Do(h.setUp); err != nil {
		h.halt()
		return nil, err
	}
	return h, nil
}

// setUp gives the host its name and its own files.
func (h *Host) setUp() error {
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
		return fmt.Errorf("make mounts private: %w", err)
	}
	cgroupFD, err := unix.Open(cgroupRoot, unix.O_PATH, 0) // stays the machine's; the new /sys has none
	if err != nil {
		return fmt.Errorf("open %s: %w", cgroupRoot, err)
	}
	defer unix.Close(cgroupFD)
	for _, m := range [][2]string{{"sysfs", "/sys"}, {"tmpfs", "/dev/shm"}, {"tmpfs", tmpDir}} {
		if err := unix.Mount(m[0], m[1], m[0], 0, ""); err != nil {
			return fmt.Errorf("mount %s: %w", m[1], err)
		}
	}
	if err := unix.Mount(fmt.Sprintf("/proc/self/fd/%d", cgroupFD), cgroupRoot, "", unix.MS_BIND|unix.MS_REC, ""); err != nil {
		return fmt.Errorf("mount %s: %w", cgroupRoot, err)
	}
	return unix.Sethostname([]byte(h.Name))
}

// cgroupRoot is where the kernel shows the groups of processes, and the limits on them.
const cgroupRoot = "/sys/fs/cgroup"

func (h *Host) halt() {
	h.initStdin.Close()
	_ = h.init.Wait() // whatever its exit status, the host is gone
	unix.Close(h.pidfd)
}

// Start starts cmd on the host, like cmd.Start. Its temporary files are the host's own.
func (h *Host) Start(cmd *exec.Cmd) error {
	if cmd.Dir == "" { // whoever enters a host stands in its root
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
	cmd.SysProcAttr.Setpgid = true // an interrupt from the keyboard is for the test alone
	return h.Do(cmd.Start)
}

// Do calls f in a thread that is on the host: sockets that f opens are the host's.
func (h *Host) Do(f func() error) error {
	done := make(chan error)
	go func() {
		runtime.LockOSThread() // for ever: the thread ends with the goroutine
		err := unix.Unshare(unix.CLONE_FS)
		if err == nil {
			err = unix.Setns(h.pidfd, int(h.cloneFlags))
		}
		if err == nil {
			err = f()
		}
		done <- err
	}()
	if err := <-done; err != nil {
		return fmt.Errorf("%s: %w", h.Name, err)
	}
	return nil
}

// Run runs a command on the host that reads input. What it prints is part of the error.
func (h *Host) Run(input, name string, args ...string) error {
	cmd := exec.Command(name, args...)
	cmd.Stdin = strings.NewReader(input)
	var output strings.Builder
	cmd.Stdout, cmd.Stderr = &output, &output
	err := h.Start(cmd)
	if err == nil {
		err = cmd.Wait()
	}
	if err != nil {
		return fmt.Errorf("%s: %s %s: %w: %s", h.Name, name, strings.Join(args, " "), err, strings.TrimSpace(output.String()))
	}
	return nil
}

// Leftovers lists what processes have left on the host: those that still run, shared memory, temporary files, and
// unix sockets.
func (h *Host) Leftovers() (left []string, err error) {
	root := fmt.Sprintf("/proc/%d/root", h.init.Process.Pid)
	names, err := filepath.Glob(root + "/proc/[0-9]*/cmdline")
	for _, name := range names {
		line, e := os.ReadFile(name)
		if pid := filepath.Base(filepath.Dir(name)); pid != "1" && e == nil && len(line) > 0 { // a dead process has no command line
			left = append(left, fmt.Sprintf("process %s: %s", pid, strings.ReplaceAll(strings.TrimRight(string(line), "\x00"), "\x00", " ")))
		}
	}
	for _, dir := range []string{"/dev/shm", tmpDir} {
		files, e := os.ReadDir(root + dir)
		for _, f := range files {
			left = append(left, "file "+filepath.Join(dir, f.Name()))
		}
		err = errors.Join(err, e)
	}
	sockets, e := os.ReadFile(fmt.Sprintf("/proc/%d/net/unix", h.init.Process.Pid))
	for line := range strings.Lines(string(sockets)) {
		if f := strings.Fields(line); len(f) == 8 && f[0] != "Num" {
			left = append(left, "unix socket "+f[7])
		}
	}
	return left, errors.Join(err, e)
}
