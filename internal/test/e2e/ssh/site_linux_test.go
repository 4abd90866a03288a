package ssh

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/internal/test/testhosts"
)

// sharedDir holds the programs and the keys. Only root can read it.
var sharedDir string

func TestMain(m *testing.M) { os.Exit(testMain(m)) }

func testMain(m *testing.M) int {
	var err error
	if sharedDir, err = os.MkdirTemp("", "ringo-ssh"); err != nil {
		fmt.Println(err)
		return 1
	}
	defer os.RemoveAll(sharedDir)
	return m.Run()
}

// fillSharedDir builds the programs and generates the keys.
var fillSharedDir = sync.OnceValue(func() error {
	for _, program := range []string{"cmd/ringo", "cmd/arbench", "examples/recovery"} {
		if _, err := testenv.Build(sharedDir, "../../../../"+program); err != nil {
			return err
		}
	}
	return testhosts.Local.Run("", "sh", "-ec", `for key in host user; do ssh-keygen -q -t ed25519 -N "" -f "$0/$key"; done`, sharedDir)
})

func findTools() error {
	var errs []error
	for _, tool := range []string{"ssh", "sshd", "tcsh"} {
		_, err := exec.LookPath(tool)
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// The user who runs the jobs.
const (
	uid     = 4242
	home    = "/run/home"
	workDir = home + "/work" // only on the launcher's host
)

// setUpHost is a script that gives a host its own users, home directory and sshd configuration. Its arguments
// are sharedDir and the user's login shell. sshd admits one command per connection, and listens on a port
// that only ~/.ssh/config knows. LOGIN_ENV may hold a further variable for the environment of a login.
const setUpHost = `
mount -t tmpfs -o mode=755 tmpfs /run
mkdir -p /run/sshd /run/home/.ssh
cp "$(command -v "$1")" "/run/$1"
cp "$0/host" /run/host_key
cp "$0/user.pub" /run/home/.ssh/authorized_keys
echo "echo Welcome; echo -n No newline" | tee /run/home/.bashrc >/run/home/.tcshrc

cat >/run/passwd <<END
root:*:0:0::/root:/bin/sh
sshd:*:4241:4241::/run/sshd:/bin/false
trainer:*:4242:4242::/run/home:/run/$1
END
for i in 1 2 3 4 9; do echo "10.99.0.$i host$i"; done >/run/hosts
mount --bind /run/passwd /etc/passwd
mount --bind /run/hosts /etc/hosts

cat >/run/sshd_config <<END
ListenAddress 0.0.0.0:2222
HostKey /run/host_key
PidFile none
UsePAM no
MaxSessions 1
SetEnv TMPDIR=/mnt $LOGIN_ENV
END

if [ "$(hostname)" = host4 ]; then
	mkdir /run/home/work
	cp "$0/ringo" "$0/arbench" "$0/recovery" /run/home/work
	cp "$0/user" /run/home/.ssh/id_ed25519
	echo "* $(cat "$0/host.pub")" >/run/home/.ssh/known_hosts
	echo "Port 2222" >/run/home/.ssh/config
fi
chown -R 4242:4242 /run/home
mount -t tmpfs tmpfs /var/tmp
`

// A site has four hosts that run sshd. The user has the programs on host4, and launches them there.
// The login shell is bash on host1, sh on host2 and tcsh on host3. The TMPDIR of host2 is noexec.
type site struct {
	*testhosts.Network
	t        *testing.T
	ctx      context.Context
	launcher *testhosts.Host
}

func newSite(t *testing.T) *site {
	network := newNetwork(t)
	return newSiteOn(t, network, network.Hosts)
}

// newNetwork marks t as slow and parallel, and creates four hosts for it.
func newNetwork(t *testing.T) *testhosts.Network {
	testenv.Long(t)
	testenv.Need(t, "sshd", findTools)
	t.Parallel()
	return testhosts.New(t, 4)
}

// newSiteOn returns a site on hosts, which are those of network or are behind them.
func newSiteOn(t *testing.T, network *testhosts.Network, hosts []*testhosts.Host) *site {
	require.NoError(t, fillSharedDir())

	ctx, cancel := context.WithTimeout(t.Context(), 2*testenv.TimeLimit(time.Minute))
	t.Cleanup(cancel)
	s := &site{Network: network, t: t, ctx: ctx, launcher: hosts[3]}

	for i, shell := range []string{"bash", "sh", "tcsh", "sh"} {
		require.NoError(t, hosts[i].Run("", "sh", "-ec", setUpHost, sharedDir, shell))
	}
	require.NoError(t, hosts[1].Run("", "mount", "-o", "remount,bind,noexec", "/mnt"))

	sshd, err := exec.LookPath("sshd") // it must be started by its absolute path
	require.NoError(t, err)
	for _, h := range hosts {
		p, err := h.Launch("sshd", exec.Command(sshd, "-D", "-e", "-f", "/run/sshd_config"))
		require.NoError(t, err)
		s.awaitLines(p, "Server listening", 1)
	}
	return s
}

// start starts "ringo run" as the user.
func (s *site) start(env []string, args ...string) *testhosts.Process {
	return s.ringo(env, append([]string{"run"}, args...)...)
}

// ringo starts ringo as the user, on the launcher's host.
func (s *site) ringo(env []string, args ...string) *testhosts.Process {
	return s.launch(env, workDir+"/ringo", args...)
}

// launch is like ringo for any program.
func (s *site) launch(env []string, program string, args ...string) *testhosts.Process {
	cmd := exec.Command(program, args...)
	cmd.Dir = workDir
	cmd.Env = append([]string{"HOME=" + home, "PATH=/usr/bin:/bin:" + workDir}, env...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: uid, Gid: uid}}

	p, err := s.launcher.Launch("ringo", cmd)
	require.NoError(s.t, err)
	s.t.Cleanup(func() {
		if s.t.Failed() || testing.Verbose() {
			s.t.Logf("%s %s\n%s", program, strings.Join(args, " "), p.Output())
		}
	})
	return p
}

// wait returns the exit status of p.
func (s *site) wait(p *testhosts.Process) int {
	status, err := p.Wait(s.ctx)
	require.NoError(s.t, err)
	return status
}

// awaitLines waits until p has printed n lines that contain text, and returns the last of them.
func (s *site) awaitLines(p *testhosts.Process, text string, n int) string {
	line, err := p.WaitForLine(s.ctx, func(line string) bool {
		if strings.Contains(line, text) {
			n--
		}
		return n == 0
	})
	require.NoError(s.t, err, p.Output())
	return line
}

// kill kills the processes of h that have arg in their command lines.
func (s *site) kill(h *testhosts.Host, arg string) {
	const script = `kill -KILL $(grep -lszxF -f - /proc/[0-9]*/cmdline | cut -d/ -f3)`
	require.NoError(s.t, h.Run(arg, "sh", "-c", script))
}

// checkClean waits until no host has a process other than sshd, or a temporary file.
func (s *site) checkClean() {
	assert.EventuallyWithT(s.t, func(t *assert.CollectT) {
		for _, h := range s.Hosts {
			left, err := h.Leftovers()
			assert.NoError(t, err)
			left = slices.DeleteFunc(left, func(text string) bool { return strings.Contains(text, "sshd") })
			assert.Empty(t, left, h.Name)
		}
	}, testenv.TimeLimit(30*time.Second), 100*time.Millisecond)

	for _, h := range s.Hosts {
		assert.NoError(s.t, h.Run("", "sh", "-c", `! ls -d /var/tmp/* /run/home/ringo-*/ 2>/dev/null | grep .`))
	}
}
