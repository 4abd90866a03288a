package ssh

import (
	"fmt"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/internal/test/testhosts"
)

// stepPause returns the pause after each of the example's 1000 steps. A rank that is restarted or added must
// join before the last step. In an untimed test, the steps take twice the default peer timeout.
func stepPause(timed string) string {
	if testenv.Timed() {
		return timed
	}
	return "20ms"
}

// TestGuide runs the commands of docs/guides/launching.md#ssh.
func TestGuide(t *testing.T) {
	s := newSite(t)
	script, err := os.ReadFile("testdata/guide.sh")
	require.NoError(t, err)

	p := s.launch(nil, "/bin/sh", "-c", string(script))
	assert.Zero(t, s.wait(p))
	assert.Equal(t, 2*4, strings.Count(p.Output(), "by 4 ranks"))
	assert.Equal(t, 6, strings.Count(p.Output(), "by 6 ranks"))
	s.checkClean()
}

// TestTrainingSurvivesLossOfHost disconnects the host of rank 0, with the default timeouts.
func TestTrainingSurvivesLossOfHost(t *testing.T) {
	s := newSite(t)
	p := s.start(nil, "--hosts", "host1:2,host2:2,host3:2", "--spares", "2", "./recovery", "-pause", stepPause("5ms"))
	s.awaitLines(p, "step 0: rank", 4)
	require.NoError(t, s.Unplug(s.Hosts[0]))

	assert.Zero(t, s.wait(p))
	assert.Contains(t, p.Output(), workDir+" is missing on host1, host2, host3, so the ranks there run in the home directory")
	assert.Contains(t, p.Output(), "continuing without launch rank 0 on host1")
	for rank := 2; rank < 6; rank++ {
		assert.Contains(t, p.Output(), fmt.Sprintf("[rank %d] step 1000: y = 3.000x + 2.000, by 4 ranks", rank))
	}
	s.checkClean()
}

// TestStatusAndSignals operates a job from the launcher's host, which has none of its ranks.
func TestStatusAndSignals(t *testing.T) {
	s := newSite(t)
	p := s.start([]string{"RINGO_PEER_TIMEOUT=1h"}, "--hosts", "host1,host2,host3", "--grace", "1h", "./recovery", "-pause", "1s")
	s.awaitLines(p, "step 0: rank", 3)

	status := s.ringo(nil, "status", "--timeout", "1m")
	s.wait(status)
	assert.Contains(t, status.Output(), "host3")
	p.Signal(syscall.SIGKILL)
	s.checkClean()

	p = s.start([]string{"RINGO_PEER_TIMEOUT=1h"}, "--hosts", "host1,host2,host3", "--grace", "1h",
		"sh", "-c", `trap "echo got USR1" USR1; trap "echo got TERM" TERM; echo ready; while :; do sleep 1; done`)
	s.awaitLines(p, "] ready", 3)
	p.Signal(syscall.SIGUSR1)
	s.awaitLines(p, "got USR1", 3)

	// A second termination signal ends the job without waiting for the timeout of a silent host.
	require.NoError(t, s.Unplug(s.Hosts[0]))
	p.Signal(syscall.SIGTERM)
	s.awaitLines(p, "got TERM", 2)
	p.Signal(syscall.SIGINT) // SIGHUP would be ignored under nohup
	assert.Equal(t, 255, s.wait(p))
	assert.Contains(t, p.Output(), "lost with the host (no response to SIGKILL)")
}

// TestRestartedRankRejoins kills rank 0, whose replacement the others admit.
func TestRestartedRankRejoins(t *testing.T) {
	s := newSite(t)
	p := s.start(nil, "--hosts", "host1,host2,host3", "--restarts", "1", "./recovery", "-pause", stepPause("3ms"))
	s.awaitLines(p, "step 0: rank", 3)
	s.kill(s.Hosts[0], "./recovery")

	assert.Zero(t, s.wait(p))
	assert.Regexp(t, `rank 0 \(host1, pid \d+\) was killed by signal 9 .*; restarting \(1 of 1\)`, p.Output())
	assert.Equal(t, 3, strings.Count(p.Output(), "step 1000: y = 3.000x + 2.000, by 3 ranks"))
	s.checkClean()
}

// TestAddedRankOnAnotherHost starts a job on the launcher's host alone.
func TestAddedRankOnAnotherHost(t *testing.T) {
	s := newSite(t)
	p := s.start(nil, "--hosts", "localhost:2,host1", "-np", "2", "--max-np", "3", "./recovery", "-pause", stepPause("3ms"))
	s.awaitLines(p, "step 0: rank", 2)
	p.Signal(syscall.SIGTTIN)

	assert.Zero(t, s.wait(p))
	assert.Equal(t, 3, strings.Count(p.Output(), "step 1000: y = 3.000x + 2.000, by 3 ranks"))
	s.checkClean()
}

// TestNoRankOutlivesLauncher uses ranks that ignore signals and have children.
func TestNoRankOutlivesLauncher(t *testing.T) {
	t.Parallel()
	peerTimeout := 5 * time.Second // the agents wait twice as long for the launcher
	if testenv.Timed() {
		peerTimeout = 2 * time.Second
	}
	launcherTimeout := peerTimeout * 12 / 5

	faults := map[string]func(*testing.T, *site, *testhosts.Process){
		"launcher killed": func(_ *testing.T, _ *site, p *testhosts.Process) {
			p.Signal(syscall.SIGKILL)
		},
		"client killed": func(t *testing.T, s *site, p *testhosts.Process) {
			s.kill(s.launcher, "host3")
			assert.Equal(t, 255, s.wait(p))
			assert.Regexp(t, `root cause: rank 2 \(host3, pid \d+\) was lost with the host \(ssh ended with signal: killed\)`, p.Output())
		},
		"packets dropped": func(t *testing.T, s *site, p *testhosts.Process) {
			require.NoError(t, s.Drop(nil, nil, ""))
			assert.Equal(t, 255, s.wait(p))
			assert.Contains(t, p.Output(), fmt.Sprintf("were lost with the host (no response for %v)", launcherTimeout))
		},
	}
	for name, inject := range faults {
		t.Run(name, func(t *testing.T) {
			s := newSite(t)
			p := s.start([]string{"RINGO_PEER_TIMEOUT=" + peerTimeout.String()}, "--hosts", "host1,host2,host3", "--grace", "100ms",
				"sh", "-c", `trap "" HUP INT TERM; sleep 1000 & echo "token $RINGO_TOKEN"; wait`)
			_, token, _ := strings.Cut(s.awaitLines(p, "token ", 3), "token ")
			require.NotEmpty(t, token)
			for _, h := range s.Hosts {
				search := `! grep -rlsF -f - /proc/[0-9]*/cmdline /mnt /var/tmp /run/home | grep .`
				assert.NoError(t, h.Run(token, "sh", "-c", search), "the token must be in no command line or file")
			}

			inject(t, s, p)
			s.wait(p)
			s.checkClean()
		})
	}
}

// TestToolsRun includes the launcher's own host, and more ranks on a host than sshd would admit at once.
func TestToolsRun(t *testing.T) {
	s := newSite(t)
	p := s.start(nil, "--hosts", "host4,host2:2,trainer@host3", "arbench", "-b", "1K", "-e", "1K", "-n", "2", "-w", "1")
	assert.Zero(t, s.wait(p))
	assert.Contains(t, p.Output(), "3 hosts")
	assert.Contains(t, p.Output(), "encryption: TLS")
	assert.NotContains(t, p.Output(), "WARN")

	// As docs/guides/doctor.md advises, the variable reaches the hosts, and the JSON has no labels.
	p = s.start([]string{"RINGO_PLAINTEXT=true"}, "--hosts", "host1,host2", "--label=false",
		"arbench", "-b", "1K", "-e", "1K", "-n", "2", "-w", "1", "-J", "-")
	assert.Zero(t, s.wait(p))
	assert.Regexp(t, `(?m)^\s*"encrypted": false,`, p.Output())

	p = s.start(nil, "--hosts", "host1,host2,host3", "--label=false", "ringo", "doctor")
	assert.Zero(t, s.wait(p))
	assert.Contains(t, p.Output(), "3 of 3 ranks on 3 hosts")

	// ssh reaches the launcher's own host over loopback, which is of no use to the others.
	p = s.start(nil, "--hosts", "trainer@127.0.0.1,host1", "sh", "-c", "echo $MASTER_ADDR")
	assert.Zero(t, s.wait(p))
	assert.Equal(t, 2, strings.Count(p.Output(), "] "+s.launcher.Addresses[0]))

	const awkward = `it's "$HOME" \ ! *`
	p = s.start(nil, "--hosts", "host3:40", "-x", "TEXT="+awkward, "sh", "-c", `printf '%s\n' "$0$TEXT$PWD"`, awkward)
	assert.Zero(t, s.wait(p))
	assert.Equal(t, 40, strings.Count(p.Output(), "] "+awkward+awkward+home))
	s.checkClean()
}

func TestErrorsPrecedeRanks(t *testing.T) {
	s := newSite(t)
	expect := func(want string, flags ...string) {
		p := s.start([]string{"RINGO_PORTS=29100-29110"}, append(flags, "echo", "started")...)
		assert.Equal(t, 1, s.wait(p))
		assert.Regexp(t, want, p.Output())
		assert.NotContains(t, p.Output(), "started")
	}

	expect(`host host9: cannot log in: .*No route to host`, "--hosts", "host4,host1,host9")
	expect(`host host1: .*Host key verification failed; run "ssh host1" once`,
		"--hosts", "host4,host1", "--ssh", "ssh -o UserKnownHostsFile=/dev/null -o StrictHostKeyChecking=ask")
	expect(`host host1: .*Permission denied \(publickey,password.*cannot ask for a password`,
		"--hosts", "host4,host1", "--ssh", "ssh -o PubkeyAuthentication=no")

	require.NoError(t, s.Hosts[0].Run("", "mount", "-t", "tmpfs", "-o", "size=1m", "tmpfs", "/mnt"))
	expect(`host host1: cannot copy ringo: .*No space left on device while writing \d+ bytes to /mnt; make room`, "--hosts", "host1")
	require.NoError(t, s.Hosts[0].Run("", "sh", "-c", `! ls /mnt | grep . && umount /mnt`))

	require.NoError(t, s.Drop(s.Hosts[1:2], nil, "tcp dport 29110"))
	expect(`^ringo: host host2: cannot reach the rendezvous store \(dial tcp 10.99.0.4:29110: i/o timeout`, "--hosts", "host1,host2")
	s.checkClean()
}
