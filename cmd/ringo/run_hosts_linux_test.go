package main

import (
	"bytes"
	"cmp"
	"crypto/rand"
	"debug/elf"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/cmd/internal/cmdtest"
	"github.com/ringo-ccl/ringo/cmd/internal/ranks"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// fakeSSH takes the place of ssh in these tests; internal/test/e2e/ssh has the real one. Like sshd, it runs
// the command in a new session and a new environment, after a login script. That is the file "login" in
// its directory, which may act on $host.
const fakeSSH = `
dir=${0%/*}
while [ "$1" != -- ]; do shift; done
host=$2
echo "$@" >>"$dir/commands"
cd "$dir"
printf 'Welcome.\nNo newline'
echo 'A banner.' >&2
. ./login
exec setsid -w env -i PATH="$PATH" HOME="$dir" TMPDIR="$dir/tmp" FAKE_HOST="$host" sh -c "$3"
`

// fakeHosts is the directory of a fakeSSH.
type fakeHosts string

// newFakeHosts returns hosts that run the given login script. At the end of the test, they must have no
// temporary files.
func newFakeHosts(t *testing.T, login string) fakeHosts {
	dir := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(dir, "ssh"), []byte(fakeSSH), 0o600))
	require.NoError(t, os.WriteFile(filepath.Join(dir, "login"), []byte(login+"\n"), 0o600))
	require.NoError(t, os.Mkdir(filepath.Join(dir, "tmp"), 0o700))

	t.Cleanup(func() {
		assert.Eventually(t, func() bool {
			files, err := os.ReadDir(filepath.Join(dir, "tmp"))
			return err == nil && len(files) == 0
		}, testenv.TimeLimit(10*time.Second), 10*time.Millisecond, "the copies must be removed")
	})
	return fakeHosts(dir)
}

// flags returns the flags for running on the given hosts, followed by more.
func (f fakeHosts) flags(hosts string, more ...string) []string {
	return append([]string{"--ssh", "sh " + string(f) + "/ssh", "--hosts", hosts}, more...)
}

// command returns a "ringo run" command. args are more flags and the program.
func (f fakeHosts) command(t *testing.T, hosts string, args ...string) *exec.Cmd {
	return binary.Command(t, append([]string{"run"}, f.flags(hosts, args...)...)...)
}

// installProgram creates an executable. This process must not write it, because a child that another test is
// starting would inherit the descriptor, and the file would be busy.
func installProgram(t *testing.T, content []byte) string {
	path := filepath.Join(t.TempDir(), "the program")
	cmd := exec.Command("sh", "-c", `cat >"$0" && chmod +x "$0"`, path)
	cmd.Stdin = bytes.NewReader(content)
	require.NoError(t, cmd.Run())
	return path
}

func TestHostsJoin(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	r := cmdtest.Run(t, execute(t, "sum", newFakeHosts(t, "").flags("a:2,localhost,me@b")...))
	assert.Zero(t, r.Status, r.Stderr)
	assert.NotContains(t, r.Stdout+r.Stderr, "Welcome")
	assert.NotContains(t, r.Stderr, "banner")
	for rank := range 4 {
		assert.Contains(t, r.Stdout, fmt.Sprintf("[rank %d] the sum is 10\n", rank))
	}
}

func TestHostsPlacement(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	hosts := newFakeHosts(t, "[ $host != unused ] || exit 255")
	hostfile := filepath.Join(t.TempDir(), "hosts")
	require.NoError(t, os.WriteFile(hostfile, []byte("a\nlocalhost\na\n127.0.0.1\nb slots=4\nunused\n"), 0o600))

	r := ringo(t, "run", "--ssh", "sh "+string(hosts)+"/ssh", "-hostfile", hostfile, "-np", "6", "sh", "-c",
		`echo $FAKE_HOST $RINGO_LOCAL_RANK/$RINGO_LOCAL_WORLD_SIZE $LOCAL_RANK/$LOCAL_WORLD_SIZE $RINGO_WORLD_SIZE`)
	assert.Zero(t, r.Status, r.Stderr)
	assert.ElementsMatch(t, []string{
		"[rank 0] a 0/2 0/2 6\n",
		"[rank 1] a 1/2 1/2 6\n",
		"[rank 2] 0/2 0/2 6\n",
		"[rank 3] 1/2 1/2 6\n",
		"[rank 4] b 0/2 0/2 6\n",
		"[rank 5] b 1/2 1/2 6\n",
	}, slices.Collect(strings.Lines(r.Stdout)))
}

func TestRanksPerHost(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	hosts := newFakeHosts(t, "")
	for _, c := range []struct {
		flags []string
		want  string // the host and the local size of each rank
	}{
		{[]string{"-n", "3"}, "/3 /3 /3"},
		{[]string{"--nproc_per_node=2"}, "/2 /2"},
		{hosts.flags("a,b:4", "--nproc-per-node", "2"), "a/2 a/2 b/2 b/2"},
		{hosts.flags("a,b", "--nproc-per-node", "2", "-n3"), "a/2 a/2 b/1"},
	} {
		program := []string{"--label=false", "sh", "-c", "echo $FAKE_HOST/$LOCAL_WORLD_SIZE"}
		r := ringo(t, slices.Concat([]string{"run"}, c.flags, program)...)
		assert.Zero(t, r.Status, r.Stderr)
		assert.ElementsMatch(t, strings.Fields(c.want), strings.Fields(r.Stdout), c.flags)
	}
}

func TestHostsArgumentsAndEnvironment(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	const awkward = "it's \"$HOME\" `id` \\ ! * \n\xff"
	hosts := newFakeHosts(t, "")
	cmd := hosts.command(t, "a", "--label=false", "-x", "NAMED", "-x", "GIVEN=a=b", "sh", "-c",
		`printf '%s|' "$0" "$1" "$NAMED" "$GIVEN" "$RINGO_LOG" "$OTHER" "$RINGO_ADVERTISE" "$PWD" "$RINGO_TOKEN"`, awkward, "")
	cmd.Env = append(cmd.Env, "NAMED="+awkward, "RINGO_LOG=warn", "OTHER=1", "RINGO_ADVERTISE=203.0.113.7")
	r := cmdtest.Run(t, cmd)
	require.Zero(t, r.Status, r.Stderr)

	values := strings.Split(r.Stdout, "|")
	assert.Equal(t, []string{awkward, "", awkward, "a=b", "warn", "", "", cmd.Dir}, values[:8])
	commands, err := os.ReadFile(string(hosts) + "/commands")
	require.NoError(t, err)
	assert.NotContains(t, string(commands), values[8], "the token must be set, and not be in the command line")
}

func TestHostsCopyProgram(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	script := []byte("#!/bin/sh\necho \"$0\"\n")
	program := installProgram(t, script)
	r := cmdtest.Run(t, newFakeHosts(t, "").command(t, "a", program))
	assert.Equal(t, "[rank 0] "+program+"\n", r.Stdout, "a shared file system needs no copy")

	// The host has another version of the same size. The launcher has opened its own by then.
	hosts := newFakeHosts(t, fmt.Sprintf(`sed -i s/echo/exit/ %q`, program))
	r = cmdtest.Run(t, hosts.command(t, "a", program))
	assert.Zero(t, r.Status, r.Stderr)
	assert.Regexp(t, `/tmp/ringo-\w+/bin/the program\n$`, r.Stdout)
}

// TestHostsErrors checks that one bad host keeps all ranks from starting.
func TestHostsErrors(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	shell, err := os.ReadFile("/bin/sh")
	require.NoError(t, err)
	foreign := bytes.Clone(shell)
	foreign[18] = byte(elf.EM_SPARCV9) // e_machine
	lacksLibrary := bytes.ReplaceAll(shell, []byte("libc.so"), []byte("libq.so"))

	tests := map[string]struct {
		hosts   string // if not localhost and b
		login   string // of host b
		program []byte
		want    string
	}{
		"unreachable": {hosts: "localhost,a,b", login: "echo 'ssh: No route to host' >&2; exit 255",
			want: `No route to host; "ssh b true" must succeed`},
		"architecture": {login: `mkdir bin; echo 'echo Linux sparc64' >bin/uname; chmod +x bin/uname; PATH=$dir/bin:$PATH`,
			want: "the host is linux/sparc64, but ringo is built for linux/"},
		"no directory": {login: `mkdir bin; ln -s /bin/false bin/chmod; PATH=$dir/bin:$PATH`, want: "cannot create an executable file"},
		"no room": {login: `mkdir bin; echo 'echo No space left >&2' >bin/head; chmod +x bin/head; PATH=$dir/bin:$PATH`,
			want: "/tmp; make room there, or set TMPDIR"},
		"no account":  {login: "echo This account is not available; exit 1", want: `This account is not available"; "ssh b true" must`},
		"foreign":     {program: foreign, want: "its architecture is EM_SPARCV9"},
		"format":      {program: []byte("MZ"), want: "neither a Linux executable nor a script"},
		"library":     {program: lacksLibrary, want: "libq.so"},
		"interpreter": {program: []byte("#!/usr/bin/env nosuchshell\n"), want: `its interpreter is missing: exec: "nosuchshell"`},
	}
	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			program := []string{"echo", "started"}
			if test.program != nil {
				program = []string{installProgram(t, test.program)}
			}
			if name == "library" && bytes.Equal(test.program, shell) {
				testenv.Missing(t, "glibc", "/bin/sh is not linked with it")
			}

			hosts := newFakeHosts(t, "if [ $host = b ]; then :\n"+test.login+"\nfi")
			r := cmdtest.Run(t, hosts.command(t, cmp.Or(test.hosts, "localhost,b"), program...))
			assert.Equal(t, cli.Failed, r.Status)
			assert.Contains(t, r.Stderr, "ringo: host b: ")
			assert.Contains(t, r.Stderr, test.want)
			assert.Empty(t, r.Stdout)
		})
	}

	r := cmdtest.Run(t, newFakeHosts(t, "").command(t, "a", "nosuchprogram"))
	assert.Equal(t, cli.Failed, r.Status)
	assert.Contains(t, r.Stderr, `host a: exec: "nosuchprogram": executable file not found`)
}

func TestHostsUsageErrors(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	binary.CheckUsageErrors(t, map[string]string{
		"run --hosts a,b -np 3 x":           "needs 3 slots, but the hosts have 2",
		"run -H a -H b --spares 2 x":        "needs 3 slots, but the hosts have 2",
		"run -H a:2 -np 2 --max-np 3 x":     "needs 3 slots, but the hosts have 2",
		"run --hosts=-oProxyCommand=id x":   "invalid host",
		"run --hostfile /nonexistent x":     "no such file",
		"run --hostfile /dev/null x":        "lists no host",
		"run --ssh rsh x":                   "--ssh needs --hosts",
		"run --hosts a -x NOSUCHVARIABLE x": "NOSUCHVARIABLE is not set",
	})
}

func TestHostsFailure(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	r := cmdtest.Run(t, execute(t, "die", newFakeHosts(t, "").flags("a,b:2", "--grace", "100ms")...))
	assert.Equal(t, exitKilled, r.Status)
	assert.Regexp(t, `root cause: rank 1 \(b, pid \d+\) was killed by signal 9 \(killed\); last output:\n  something is wrong\n`, r.Stderr)
	assert.Equal(t, 2, strings.Count(r.Stdout, "got terminated"), r.Stdout)
}

// TestHostsReplaceRanks checks restarts and spares, whose results depend on the ranks' notifications.
func TestHostsReplaceRanks(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	t.Run("restart", func(t *testing.T) {
		t.Parallel()
		cmd := execute(t, "train", newFakeHosts(t, "").flags("a,b:2", "--restarts", "1")...)
		cmd.Env = append(cmd.Env, "RINGO_TEST_VICTIM=0 5")
		r := cmdtest.Run(t, cmd)
		assert.Zero(t, r.Status, r.Stderr)
		assert.Equal(t, 3, strings.Count(r.Stdout, "trained on 3"), r.Stdout)
	})
	t.Run("spare", func(t *testing.T) {
		t.Parallel()
		r := cmdtest.Run(t, execute(t, "spare", newFakeHosts(t, "").flags("a:2,b:2", "--spares", "1")...))
		assert.Zero(t, r.Status, r.Stderr)
		assert.Equal(t, 3, strings.Count(r.Stdout, "finished with 3 ranks"), r.Stdout)
	})
	t.Run("stuck", func(t *testing.T) {
		t.Parallel()
		r := cmdtest.Run(t, execute(t, "stuck", newFakeHosts(t, "").flags("a,b:2", "--keep-going")...))
		assert.Zero(t, r.Status, r.Stderr)
	})
}

// TestHostsStatus queries a job by an ID that was given with -x. internal/test/e2e/ssh does so where no rank runs.
func TestHostsStatus(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	id := "RINGO_JOB=" + rand.Text()
	job := ready(t, "idle", newFakeHosts(t, "").flags("localhost,a", "-x", id)...)

	status := binary.Command(t, "status", "--timeout=1m")
	status.Env = append(status.Env, id)
	r := cmdtest.Run(t, status)
	assert.Zero(t, r.Status, r.Stderr)

	require.NoError(t, job.Cmd.Process.Signal(syscall.SIGTERM))
	assert.Zero(t, job.Wait(t, time.Minute))
}

func TestHostsAddRanks(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	r := ready(t, "grow", newFakeHosts(t, "").flags("a:3,b", "--max-np", "4")...)
	require.NoError(t, r.Cmd.Process.Signal(syscall.SIGTTIN))
	r.AwaitLine(t, "[rank 2] ready")
	require.NoError(t, r.Cmd.Process.Signal(syscall.SIGTTIN))

	assert.Equal(t, 4, strings.Count(r.ReadRest(), "grew to 4"))
	assert.Zero(t, r.Wait(t, time.Minute))
}

func TestHostsWithStandaloneStore(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	tokenFile := filepath.Join(t.TempDir(), "token")
	require.NoError(t, os.WriteFile(tokenFile, []byte("secret-token-for-tests"), 0o600))
	store := binary.Command(t, "store", "--listen", "127.0.0.1:0")
	store.Env = append(store.Env, "RINGO_TOKEN_FILE="+tokenFile)
	address := strings.TrimSpace(cmdtest.Start(t, store).AwaitLine(t, "RINGO_STORE="))

	cmd := execute(t, "sum", newFakeHosts(t, "rm "+tokenFile).flags("a:2", "-x", address)...) // the host lacks the file
	cmd.Env = append(cmd.Env, "RINGO_TOKEN_FILE="+tokenFile)
	r := cmdtest.Run(t, cmd)
	assert.Zero(t, r.Status, r.Stderr)
	assert.Contains(t, r.Stdout, "the sum is 3")

	// The port is open, so the error must not blame a firewall.
	r = cmdtest.Run(t, newFakeHosts(t, "").command(t, "a", "-x", address,
		"-x", "RINGO_TLS_CERT=missing", "-x", "RINGO_TLS_KEY=missing", "-x", "RINGO_TLS_CA=missing", "true"))
	assert.Equal(t, cli.Failed, r.Status)
	assert.Regexp(t, `^ringo: host a: [^;]*open missing: [^;]*; ringo does not copy TLS files[^;]*$`, r.Stderr)
}

// The hosts give up after a silence of twice the peer timeout.
var (
	peerTimeout    = cmdtest.Timeout(500 * time.Millisecond)
	timeoutSetting = "RINGO_PEER_TIMEOUT=" + peerTimeout.String()
)

// outlastTimeout waits for longer than timeoutSetting allows.
func outlastTimeout() {
	time.Sleep(2*peerTimeout + time.Second) //nolint:forbidigo // checks that nothing happens
}

// startOnHosts is like ready, for a rank on each of two hosts with timeoutSetting. A third host has none yet.
func startOnHosts(t *testing.T, scenario string) *cmdtest.Process {
	return ready(t, scenario, newFakeHosts(t, "").flags("a,b,c", "--max-np", "3", "--grace", "1h", "-x", timeoutSetting)...)
}

// TestHostsSuspend checks that the ranks and the idle host survive Ctrl-Z, and then receive a signal.
func TestHostsSuspend(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	r := startOnHosts(t, "graceful")
	all := append(slices.Clone(r.Ranks), r.Cmd.Process.Pid)

	require.NoError(t, r.Cmd.Process.Signal(syscall.SIGTSTP))
	awaitStates(t, all, "T")
	outlastTimeout()
	require.NoError(t, r.Cmd.Process.Signal(syscall.SIGCONT))
	awaitStates(t, all, "SR")

	require.NoError(t, r.Cmd.Process.Signal(syscall.SIGTTIN))
	r.AwaitLine(t, "[rank 2] ready")

	require.NoError(t, r.Cmd.Process.Signal(syscall.SIGINT))
	assert.Equal(t, 3, strings.Count(r.ReadRest(), "got interrupt"))
	assert.Zero(t, r.Wait(t, time.Minute), r.Stderr)
}

// TestHostsInterrupt checks that ringo disconnects from the hosts before it ends itself with SIGINT.
func TestHostsInterrupt(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	r := startOnHosts(t, "idle")

	require.NoError(t, r.Cmd.Process.Signal(syscall.SIGINT))
	r.Wait(t, time.Minute)
	assert.Equal(t, syscall.SIGINT, r.Cmd.ProcessState.Sys().(syscall.WaitStatus).Signal())
	assert.NotContains(t, r.Stderr.String(), "has died")
}

// TestHostsLauncherGone checks that the ranks and their children end with a killed or a silent launcher.
func TestHostsLauncherGone(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	for name, s := range map[string]syscall.Signal{"killed": syscall.SIGKILL, "silent": syscall.SIGSTOP} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := startOnHosts(t, "ignore-signals")
			require.NoError(t, r.Cmd.Process.Signal(s))
			cmdtest.CheckExited(t, r.Ranks)

			_ = r.Cmd.Process.Signal(syscall.SIGCONT) // it may be gone
			assert.NotZero(t, r.Wait(t, time.Minute))
			if s == syscall.SIGSTOP {
				assert.Contains(t, r.Stderr.String(), "no sign of the launcher")
			}
		})
	}
}

func TestHostsAgentKilled(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	r := cmdtest.Start(t, newFakeHosts(t, "").command(t, "a", "--restarts", "1", "sh", "-c", `sleep 1000 & echo $PPID $$ $!; wait`))
	for _, text := range strings.Fields(r.AwaitLine(t, "[rank 0]"))[2:] {
		pid, err := strconv.Atoi(text)
		require.NoError(t, err)
		r.Ranks = append(r.Ranks, pid)
	}

	require.NoError(t, syscall.Kill(r.Ranks[0], syscall.SIGKILL))
	assert.Equal(t, ranks.StatusLost, r.Wait(t, time.Minute))
	assert.Regexp(t, `\(a, pid \d+\) was lost with the host`, r.Stderr.String())
	assert.Contains(t, r.Stderr.String(), "cannot restart rank 0: host a is lost")
}

// TestHostsSlowReader passes more than all buffers hold from standard input to a reader that stalls. The rank
// must wait for it, and must not be taken for lost.
func TestHostsSlowReader(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	input := bytes.Repeat([]byte("a line of the input\n"), 400_000)
	cmd := newFakeHosts(t, "").command(t, "a", "--label=false", "sh", "-c", ": >started; cat; : >finished")
	cmd.Env = append(cmd.Env, timeoutSetting)
	cmd.Stdin = bytes.NewReader(input)
	out, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())

	awaitFiles(filepath.Join(cmd.Dir, "started"), 1)
	outlastTimeout()
	assert.NoFileExists(t, filepath.Join(cmd.Dir, "finished"))

	output, err := io.ReadAll(out)
	require.NoError(t, err)
	assert.True(t, bytes.Equal(input, output), "got %d bytes, want %d", len(output), len(input))
	assert.NoError(t, cmd.Wait())
}
