package emulate

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"syscall"

	"github.com/ringo-ccl/ringo/internal/sys/nshost"
)

// isolatedVariable is set for the process that Isolate starts.
const isolatedVariable = "ARBENCH_ISOLATED"

// privilegeAdvice is the fix if the kernel refuses to create a host.
const privilegeAdvice = "emulated hosts need unrestricted user namespaces or root, and a container must be privileged"

// Isolated reports whether [Isolate] has started this process.
func Isolated() bool { return os.Getpid() == 1 && os.Getenv(isolatedVariable) != "" }

// Isolate runs the command line of this process again in new namespaces, and returns its exit status. The
// copy gets SIGTERM when ctx is done, and is killed if this process dies.
func Isolate(ctx context.Context) (status int, err error) {
	self, err := os.Executable()
	if err != nil {
		return 0, err
	}

	cmd := exec.CommandContext(ctx, self)
	cmd.Args = os.Args
	cmd.Env = isolatedEnvironment()
	cmd.Stdout = os.Stdout
	cmd.Stderr = os.Stderr
	cmd.SysProcAttr = isolatedAttributes()
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }

	runtime.LockOSThread() // the copy is killed when the thread that started it exits
	defer runtime.UnlockOSThread()
	if err := cmd.Start(); err != nil {
		return 0, fmt.Errorf("create namespaces: %w; %s", err, privilegeAdvice)
	}
	if err := cmd.Wait(); cmd.ProcessState.ExitCode() < 0 {
		return 0, err
	}
	return cmd.ProcessState.ExitCode(), nil
}

func isolatedEnvironment() []string {
	// Within an allocation, MPI's launchers would look for the hosts among its nodes.
	env := slices.DeleteFunc(os.Environ(), func(variable string) bool { return strings.HasPrefix(variable, "SLURM_") })
	path := os.Getenv("PATH") + ":/usr/sbin:/sbin" // for ip
	return append(env, isolatedVariable+"=1", "TMPDIR="+PrivateDir, "PATH="+path)
}

func isolatedAttributes() *syscall.SysProcAttr {
	attributes := &syscall.SysProcAttr{
		Cloneflags: nshost.Namespaces | syscall.CLONE_NEWPID | syscall.CLONE_NEWIPC,
		Pdeathsig:  syscall.SIGKILL,
	}
	if os.Geteuid() != 0 { // in a user namespace, root would lose the right to a real-time priority
		attributes.Cloneflags |= syscall.CLONE_NEWUSER
		attributes.UidMappings = []syscall.SysProcIDMap{{HostID: os.Geteuid(), Size: 1}}
		attributes.GidMappings = []syscall.SysProcIDMap{{HostID: os.Getegid(), Size: 1}}
	}
	return attributes
}
