package nshost

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// Host is an emulated machine. One that does not come from [Boot] stands for the machine of the calling
// process, and supports only Do, Start and Run.
type Host struct {
	// Name is the host name.
	Name string
	// Env is added to the environment of the processes on an emulated host.
	Env []string

	cloneFlags uintptr   // namespaces that the host owns
	init       *exec.Cmd // holds the namespaces; in a PID namespace, its exit kills all other processes
	initStdin  io.Closer // init exits when this pipe closes, including when this process dies
	pidfd      int       // pidfd of init, for setns(2)
}

// Namespaces holds the flags of clone(2) for the namespaces that every host owns.
const Namespaces = unix.CLONE_NEWNET | unix.CLONE_NEWNS | unix.CLONE_NEWUTS

const cgroupRoot = "/sys/fs/cgroup"

// Boot creates a host without network links. extraNamespaces holds flags of clone(2) in addition to
// [Namespaces]. The caller must halt the host.
func Boot(name string, extraNamespaces uintptr) (*Host, error) {
	h := &Host{
		Name:       name,
		cloneFlags: Namespaces | extraNamespaces,
		init:       exec.Command("cat"), // does nothing until its input closes
		pidfd:      -1,
	}
	h.init.SysProcAttr = &syscall.SysProcAttr{Cloneflags: h.cloneFlags, Setpgid: true, PidFD: &h.pidfd}

	stdin, err := h.init.StdinPipe()
	if err != nil {
		return nil, err
	}
	h.initStdin = stdin
	if err := h.init.Start(); err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}

	if err := h.Do(func() error { return SetUp(name) }); err != nil {
		h.Halt()
		return nil, err
	}
	return h, nil
}

// SetUp mounts a host's private file systems and sets its name. The caller must be in new [Namespaces].
func SetUp(name string) error {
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

	return unix.Sethostname([]byte(name))
}

// PID returns the ID of a process in the host's namespaces.
func (h *Host) PID() int { return h.init.Process.Pid }

// Halt destroys the host.
func (h *Host) Halt() {
	h.initStdin.Close()
	_ = h.init.Wait() // the exit status is irrelevant
	unix.Close(h.pidfd)
}

// Start is like cmd.Start but runs cmd on the host.
func (h *Host) Start(cmd *exec.Cmd) error {
	if h.init == nil {
		return cmd.Start()
	}

	if cmd.Dir == "" { // entering a mount namespace resets the working directory
		dir, err := os.Getwd()
		if err != nil {
			return err
		}
		cmd.Dir = dir
	}
	cmd.Env = append(cmd.Environ(), h.Env...)

	if cmd.SysProcAttr == nil {
		cmd.SysProcAttr = &syscall.SysProcAttr{}
	}
	cmd.SysProcAttr.Setpgid = true // deliver Ctrl-C only to the calling process

	return h.Do(cmd.Start)
}

// Do calls f on a thread in the host's namespaces, so sockets that f opens belong to the host.
func (h *Host) Do(f func() error) error {
	if h.init == nil {
		return f()
	}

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
