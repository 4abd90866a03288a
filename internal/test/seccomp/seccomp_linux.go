package seccomp

import (
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// A Rule makes a system call return Errno. With an Errno of 0, the call succeeds and does nothing.
type Rule struct {
	Call  uint32
	Args  map[int]uint32 // the values, by position, that restrict the rule
	Errno unix.Errno
}

// Rules that hide TCP's acknowledgments.
var (
	NoSendQueue = Rule{Call: unix.SYS_IOCTL, Args: map[int]uint32{1: unix.SIOCOUTQ}, Errno: unix.ENOPROTOOPT}
	NoTCPInfo   = Rule{Call: unix.SYS_GETSOCKOPT, Args: map[int]uint32{1: unix.IPPROTO_TCP, 2: unix.TCP_INFO}, Errno: unix.EPERM}
)

// NoBackoffLimit refuses TCP_RTO_MAX_MS, as Linux does before 6.15.
var NoBackoffLimit = Rule{Call: unix.SYS_SETSOCKOPT, Args: map[int]uint32{1: unix.IPPROTO_TCP, 2: 44}, Errno: unix.ENOPROTOOPT}

// NoNetlink hides the network interfaces, as systemd's RestrictAddressFamilies can.
var NoNetlink = Rule{Call: unix.SYS_SOCKET, Args: map[int]uint32{0: unix.AF_NETLINK}, Errno: unix.EAFNOSUPPORT}

// Silently returns a rule under which the same calls succeed and do nothing.
func (r Rule) Silently() Rule {
	r.Errno = 0
	return r
}

// program returns the filter for a little-endian CPU; see seccomp(2).
func (r Rule) program() []unix.SockFilter {
	const callOffset, argsOffset, argSize = 0, 16, 8 // in struct seccomp_data

	var program []unix.SockFilter
	allowUnless := func(offset int, value uint32) {
		program = append(program,
			unix.SockFilter{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, K: uint32(offset)},
			unix.SockFilter{Code: unix.BPF_JMP | unix.BPF_JEQ, K: value, Jt: 1},
			unix.SockFilter{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ALLOW})
	}
	allowUnless(callOffset, r.Call)
	for i, value := range r.Args {
		allowUnless(argsOffset+i*argSize, value)
	}
	return append(program, unix.SockFilter{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ERRNO | uint32(r.Errno)})
}

// Apply applies rules to this process and its future children. That cannot be undone.
func Apply(rules ...Rule) error {
	if len(rules) == 0 {
		return nil
	}
	return os.NewSyscallError("seccomp", install(rules))
}

// CheckSupport returns an error if the kernel has no filters.
func CheckSupport() error { return unix.Prctl(unix.PR_GET_SECCOMP, 0, 0, 0, 0) }

// Run repeats the test t in a new process, which applies rules and then calls body.
func Run(t *testing.T, rules []Rule, body func(*testing.T)) {
	const childVariable = "_RINGO_SECCOMP_TEST"
	if os.Getenv(childVariable) == t.Name() {
		require.NoError(t, Apply(rules...))
		body(t)
		return
	}

	testenv.Need(t, "seccomp", CheckSupport)
	pattern := "^" + strings.ReplaceAll(regexp.QuoteMeta(t.Name()), "/", "$/^") + "$"
	child := exec.Command(os.Args[0], "-test.v", "-test.run", pattern, "-test.timeout", testenv.HangTimeout.String())
	child.Env = append(os.Environ(), childVariable+"="+t.Name(), "GORACE=atexit_sleep_ms=0")
	output, err := child.CombinedOutput()
	require.NoError(t, err, "%s", output)
	require.Contains(t, string(output), "--- PASS: "+t.Name())
}
