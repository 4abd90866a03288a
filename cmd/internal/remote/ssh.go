package remote

import (
	"bufio"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/ringo-ccl/ringo/cmd/internal/ranks"
)

// minLoginTimeout is the shortest session.timeout. A longer Config.Timeout replaces it.
const minLoginTimeout = 30 * time.Second

// bootstrap is the script that receives the agent and runs it. Its arguments are a new name for a
// directory, the size of the agent, and the heartbeat interval.
//
// The user's login shell, which may be csh or fish, parses it first. So it is sent as one line within
// single quotes, and must contain no single quote, backslash or exclamation mark. Nothing that the user
// has written, and no secret, is part of that command line.
//
// The loop finds a directory from which files can be executed. The lines that follow it tell the
// launcher where the output of the login scripts ends, on each stream because they arrive in any order. head
// may read more than it passes on, so the launcher sends nothing after the agent until it has received its first output.
const bootstrap = `
dir=;
for base in "${TMPDIR:-/tmp}" /var/tmp "$HOME"; do
	mkdir -m 700 "$base/$1" 2>/dev/null || continue;
	if (echo exit >"$base/$1/ringo" && chmod 700 "$base/$1/ringo" && "$base/$1/ringo") 2>/dev/null; then
		dir=$base/$1;
		break;
	fi;
	rm -rf "$base/$1";
done;
if [ -z "$dir" ]; then
	echo "cannot create an executable file in ${TMPDIR:-/tmp}, /var/tmp or $HOME" >&2;
	exit 73;
fi;
clean() { rm -rf "$dir"; };
trap clean EXIT;
trap exit HUP INT PIPE TERM;
echo "$1" >&2;
echo;
echo "$1 $(uname -sm)";
if head -c "$2" >"$dir/ringo" && [ $(wc -c <"$dir/ringo") -eq "$2" ]; then
	` + agentVariable + `=$3 "$dir/ringo";
else
	echo "while writing $2 bytes to $base" >&2;
	exit 73;
fi`

// statusCannotCreate is the status with which bootstrap exits if it cannot store the agent (EX_CANTCREAT).
const statusCannotCreate = 73

// directoryAdvice is the fix for a host that cannot store the copies. -x takes effect too late for that.
const directoryAdvice = "make room there, or set TMPDIR in the host's login script"

// A session is a running ssh client.
type session struct {
	cmd      *exec.Cmd
	to       *os.File // its standard input
	from     *os.File // its standard output
	reader   *bufio.Reader
	stderr   tail
	greeting tail // the standard output of the login
	exited   chan struct{}
	timeout  time.Duration // for the login, and then each step of the copying and the start of the agent
}

// startSession runs the bootstrap script on host. ssh is a shell command.
func startSession(ssh, host string, watchdog *ranks.Watchdog, scriptArgs ...string) (*session, error) {
	script := strings.Join(strings.Fields(bootstrap), " ")
	remoteCommand := fmt.Sprintf("exec /bin/sh -c '%s' ringo %s", script, strings.Join(scriptArgs, " "))

	stdin, to, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	defer stdin.Close()
	from, stdout, err := os.Pipe()
	if err != nil {
		to.Close()
		return nil, err
	}
	defer stdout.Close()

	// For ssh, the first value of an option counts, so the user's take precedence.
	s := &session{to: to, from: from, reader: bufio.NewReader(from), exited: make(chan struct{})}
	s.stderr.start = scriptArgs[0] + "\n" // a banner will not explain a later failure
	s.cmd = exec.Command("/bin/sh", "-c", "exec "+ssh+` "$@"`, "sh", "-T", "-o", "BatchMode=yes", "--", host, remoteCommand)
	s.cmd.Stdin = stdin
	s.cmd.Stdout = stdout
	s.cmd.Stderr = &s.stderr
	s.cmd.WaitDelay = time.Second // a ControlPersist master may inherit standard error
	// Without a controlling terminal, ssh gets no Ctrl-C, and not even a jump host can prompt.
	s.cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := watchdog.Start(s.cmd); err != nil {
		to.Close()
		from.Close()
		return nil, err
	}

	go func() {
		_ = s.cmd.Wait() // the status is read from ProcessState
		watchdog.Remove(s.cmd.Process.Pid)
		close(s.exited)
	}()
	return s, nil
}

// startAgent logs in to host and sends it agent. The agent's first message is then ready to be read.
func startAgent(ssh, host string, agent *source, interval time.Duration, watchdog *ranks.Watchdog) (*session, error) {
	name := "ringo-" + rand.Text()
	s, err := startSession(ssh, host, watchdog, name, fmt.Sprint(agent.Size), interval.String())
	if err != nil {
		return nil, err
	}
	s.timeout = max(minLoginTimeout, agentPatience*interval)

	system, err := s.awaitLine(name + " ")
	if err != nil {
		return nil, s.loginError(host, err)
	}
	if platform := platformOf(system); platform != runtime.GOOS+"/"+runtime.GOARCH {
		s.close()
		return nil, fmt.Errorf("the host is %s, but ringo is built for %s/%s; all hosts need the launcher's system and architecture",
			platform, runtime.GOOS, runtime.GOARCH)
	}

	if err := s.sendAgent(agent); err != nil {
		return nil, s.copyError(err)
	}

	// From here on, heartbeats detect a stall.
	_ = s.from.SetReadDeadline(time.Time{})
	_ = s.to.SetWriteDeadline(time.Time{})
	return s, nil
}

// sendAgent writes agent, and waits for its first output.
func (s *session) sendAgent(agent *source) error {
	if _, err := io.Copy(patientWriter{s}, agent.reader()); err != nil {
		return err
	}
	_ = s.from.SetReadDeadline(time.Now().Add(s.timeout)) // pipes support deadlines
	_, err := s.reader.Peek(1)
	return err
}

// copyError ends the session, and returns the reason for which sendAgent has failed with err.
func (s *session) copyError(err error) error {
	reason := s.explain(err)
	switch s.cmd.ProcessState.ExitCode() {
	case statusCannotCreate:
		return fmt.Errorf("cannot copy ringo: %s; %s", reason, directoryAdvice)
	case ranks.StatusLost, -1: // ssh has failed, or was killed
		return fmt.Errorf("lost the connection while copying ringo: %s", reason)
	default:
		return fmt.Errorf("the copy of ringo did not start: %s; if it lacks a library, build ringo with CGO_ENABLED=0", reason)
	}
}

// awaitLine returns the rest of the first line of output that starts with prefix. Earlier lines go to
// s.greeting.
func (s *session) awaitLine(prefix string) (string, error) {
	_ = s.from.SetReadDeadline(time.Now().Add(s.timeout)) // pipes support deadlines
	for {
		line, err := s.reader.ReadString('\n')
		if rest, found := strings.CutPrefix(line, prefix); found && err == nil {
			return strings.TrimSpace(rest), nil
		}

		fmt.Fprintln(&s.greeting, line)
		if err != nil {
			return "", err
		}
	}
}

// loginError ends the session, and returns the reason for which the script has not reported in.
func (s *session) loginError(host string, err error) error {
	reason := s.explain(err)
	fix := fmt.Sprintf(`"ssh %s true" must succeed without a prompt`, host)
	switch {
	case strings.Contains(reason, "Host key verification failed"):
		fix = fmt.Sprintf(`run "ssh %s" once to check its key`, host)
	case strings.Contains(reason, "Permission denied ("):
		fix = fmt.Sprintf(`ringo cannot ask for a password, so run "ssh-copy-id %s" or ssh-add`, host)
	case s.cmd.ProcessState.ExitCode() == statusCannotCreate:
		return fmt.Errorf("%s; %s", reason, directoryAdvice)
	}

	reason = strings.TrimSuffix(reason, ".")
	sshFailed := s.cmd.ProcessState.ExitCode() == ranks.StatusLost
	if greeting := s.greeting.or(""); greeting != "" && !sshFailed { // nologin(8), for example, gives its reason there
		reason += fmt.Sprintf(" after the output %q", greeting)
	}
	return fmt.Errorf("cannot log in: %s; %s", reason, fix)
}

// explain ends the session after a read or a write has failed with err, and returns the likely cause.
func (s *session) explain(err error) string {
	if errors.Is(err, os.ErrDeadlineExceeded) {
		s.kill()
		s.close()
		return fmt.Sprintf("no response for %v (last error output: %s)", s.timeout, s.stderr.or("none"))
	}

	s.close()
	if !s.cmd.ProcessState.Exited() {
		return "ssh ended with " + s.cmd.ProcessState.String() // earlier output has nothing to do with that
	}
	return s.stderr.or("ssh ended with " + s.cmd.ProcessState.String())
}

// closeTimeout is the time in which the agent and the script normally finish after the end of their input.
const closeTimeout = 5 * time.Second

// close ends the session and waits for the client to exit. It may be called repeatedly.
func (s *session) close() {
	s.to.Close()
	select {
	case <-s.exited:
	case <-time.After(closeTimeout):
		s.kill()
		<-s.exited
	}
	s.from.Close()
}

// kill kills the client, and with it any proxy command.
func (s *session) kill() {
	select {
	case <-s.exited: // the PID may have been reused
	default:
		_ = syscall.Kill(-s.cmd.Process.Pid, syscall.SIGKILL)
	}
}

// patientWriter allows the session's timeout for each write, so a copy may be slow but cannot stall.
type patientWriter struct{ *session }

func (w patientWriter) Write(b []byte) (int, error) {
	_ = w.to.SetWriteDeadline(time.Now().Add(w.timeout)) // pipes support deadlines
	return w.to.Write(b)
}

// platformOf converts the output of "uname -sm" to the form GOOS/GOARCH.
func platformOf(uname string) string {
	system, machine, _ := strings.Cut(strings.ToLower(uname), " ")
	switch machine {
	case "x86_64":
		machine = "amd64"
	case "aarch64":
		machine = "arm64"
	}
	return system + "/" + machine
}

// tail retains the end of a command's error output. It is safe for concurrent use.
type tail struct {
	start string // if it appears, it and all earlier output are ignored

	mu   sync.Mutex
	text []byte
}

func (t *tail) Write(b []byte) (int, error) {
	const limit = 4 << 10
	t.mu.Lock()
	defer t.mu.Unlock()

	t.text = append(t.text, b...)
	t.text = slices.Delete(t.text, 0, max(0, len(t.text)-limit))
	return len(b), nil
}

// or returns the last few lines as one, or fallback if there are none.
func (t *tail) or(fallback string) string {
	const maxLines = 3
	t.mu.Lock()
	defer t.mu.Unlock()

	text := string(t.text)
	if _, rest, found := strings.Cut(text, t.start); found {
		text = rest
	}
	lines := strings.FieldsFunc(text, func(r rune) bool { return r == '\n' || r == '\r' })
	if len(lines) == 0 {
		return fallback
	}
	return strings.Join(lines[max(0, len(lines)-maxLines):], " ")
}
