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

// The namespaces to create. The switch stays in the parent PID namespace so that it can refer to
// the hosts by PID.
const (
	switchNamespaces = unix.CLONE_NEWNET | unix.CLONE_NEWNS | unix.CLONE_NEWUTS
	hostNamespaces   = switchNamespaces | unix.CLONE_NEWIPC | unix.CLONE_NEWPID
)

// tmpDir is the TMPDIR of processes on a host.
const tmpDir = "/mnt"

// boot creates a host with the given namespaces and no network links.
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

// setUp mounts the host's private file systems and sets its name. It must run on the host.
func (h *Host) setUp() error {
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
		return fmt.Errorf("make mounts private: %w", err)
	}
	// Mounting a new /sys hides the cgroup tree, so keep a reference and bind it back.
	cgroupFD, err := unix.Open(cgroupRoot, unix.O_PATH, 0)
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

const cgroupRoot = "/sys/fs/cgroup"

func (h *Host) halt() {
	h.initStdin.Close()
	_ = h.init.Wait() // the exit status is irrelevant
	unix.Close(h.pidfd)
}

// Start is like cmd.Start but runs cmd on the host, with the host's TMPDIR.
func (h *Host) Start(cmd *exec.Cmd) error {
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
		runtime.LockOSThread() // never unlocked, so the thread exits with the goroutine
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

// Run runs a command on the host with input as its stdin. Errors include the command's output.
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

// Leftovers lists the running processes, shared memory files, temporary files and Unix sockets that
// remain on the host.
func (h *Host) Leftovers() (left []string, err error) {
	root := fmt.Sprintf("/proc/%d/root", h.init.Process.Pid)
	names, err := filepath.Glob(root + "/proc/[0-9]*/cmdline")
	for _, name := range names {
		line, e := os.ReadFile(name)
		// Zombies have an empty command line.
		if pid := filepath.Base(filepath.Dir(name)); pid != "1" && e == nil && len(line) > 0 {
			args := strings.ReplaceAll(strings.TrimRight(string(line), "\x00"), "\x00", " ")
			left = append(left, fmt.Sprintf("process %s: %s", pid, args))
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
