package versus

import (
	"bytes"
	"context"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// shell returns a Command that runs a shell script.
func shell(library, config, script string) Command {
	return Command{Library: library, Config: config, Args: []string{"sh", "-c", script}}
}

const ringoJSON = `echo '{"results":[{"size":4,"actual_iterations":9,"ranks":2,"in_place":{"time":2,"nwrong":0},` +
	`"min_us":1,"p50_us":2,"p99_us":3,"cpu_us":4}]}'`

// TestRun checks that failed, malformed and missing peers are reported and the rest are compared.
func TestRun(t *testing.T) {
	own := shell(Subject, "registered", ringoJSON)
	own.Format = Arbench
	late := shell("gloo", "late", "echo gloo,late,2,4,9,5,60,70,0,60,60; exit 1")
	late.Rows = 1
	missing := shell("nccl", "nccl-tests", "")
	missing.Missing = "buy a GPU"
	var notes []string
	r, err := Run(context.Background(), Config{
		Jobs: []Job{{Ranks: 2, Transport: "tcp", Collective: "allreduce", Type: "float32"}}, Rounds: 3, Limit: time.Minute,
		Commands: func(Job) []Command {
			return []Command{own,
				shell("gloo", "new_ring", "echo gloo,new_ring,2,4,9,5,6,7,0,6,6"),
				shell("openmpi", "crashes", "echo openmpi,crashes,2,4,9,5,8,9,0,8,8; echo no luck >&2; exit 3"),
				shell("baidu", "noisy", "echo hello"),
				shell("baidu", "others", "echo baidu,others,3,4,9,5,6,7,0,6,6"),
				late,
				shell("gloo", "wrong", "echo gloo,wrong,2,4,9,1,1,1,5,1,1"),
				missing}
		},
		Log: func(line string) { notes = append(notes, line) },
	})
	require.NoError(t, err)
	var report bytes.Buffer
	require.NoError(t, r.WriteMarkdown(&report))
	for _, want := range []string{
		"not installed: nccl: buy a GPU", "| 4 | 2 |", "6 new_ring | x3.00 [3.00–3.00]",
		"8 crashes | x4.00", "x3.00 [3.00–3.00] | ahead",
		"openmpi crashes: exit status 3: no luck", `baidu noisy: unexpected output "hello`,
		`baidu others: unexpected output "baidu,others,3`, "gloo wrong, P = 2, 4, round 0: 5 wrong elements",
	} {
		assert.Contains(t, report.String(), want)
	}
	assert.Len(t, notes, 21)
	if strings.Contains(report.String(), "failed: round 1 ranks 2 gloo late") {
		t.Errorf("peer that printed all its rows was reported as failed:\n%s", report.String())
	}
	for name, write := range map[string]func() error{
		"json": func() error { return r.WriteJSON(&report) }, "csv": func() error { return r.WriteCSV(&report) },
		"svg": func() error { return r.Plot(&report, "svg") },
	} {
		assert.NoError(t, write(), name)
	}
}

// TestHang checks that a hung peer is killed and reported.
func TestHang(t *testing.T) {
	r, err := Run(context.Background(), Config{Jobs: []Job{{Ranks: 2}}, Rounds: 1, Limit: time.Second, Log: func(string) {},
		Commands: func(Job) []Command {
			return []Command{shell("mpich", "hangs", "sleep 600 & sleep 600")}
		}})
	require.NoError(t, err)
	var report bytes.Buffer
	if err := r.WriteMarkdown(&report); err != nil || !strings.Contains(report.String(), "mpich hangs: timed out after 1s") {
		t.Errorf("want a report of the timeout, got: %v\n%s", err, report.String())
	}
}

// TestOrderRotates checks that each round runs every command and that each command gets to be
// first.
func TestOrderRotates(t *testing.T) {
	const n = 4
	first := map[int]bool{}
	for round := range 2 * n {
		seen := map[int]bool{}
		for k := range n {
			seen[position(k, round, n)] = true
		}
		assert.Len(t, seen, n, "round %d runs", round)
		first[position(0, round, n)] = true
	}
	assert.Len(t, first, n)
}

func TestCanceled(t *testing.T) {
	ctx, cancel := context.WithCancel(context.Background())
	first := shell("gloo", "x", "echo gloo,x,2,4,9,5,6,7,0,6,6")
	r, err := Run(ctx, Config{Jobs: []Job{{Ranks: 2}}, Rounds: 1, Limit: time.Minute,
		Commands: func(Job) []Command { return []Command{first, shell("gloo", "y", "sleep 600")} },
		Log:      func(string) { cancel() }})
	assert.ErrorIs(t, err, context.Canceled)
	var report bytes.Buffer
	if err := r.WriteMarkdown(&report); err != nil || !strings.Contains(report.String(), "6 x") {
		t.Errorf("partial results are missing: %v\n%s", err, report.String())
	}
}

// TestSettings checks that the generated commands carry the job's parameters.
func TestSettings(t *testing.T) {
	s := Suite{Arbench: "arbench", Bin: t.TempDir(), Peers: Peers(), Memory: []string{"registered", "unregistered"}}
	for _, transport := range []string{"shm", "tcp"} {
		for _, collective := range Collectives() {
			j := Job{Ranks: 4, Transport: transport, Collective: collective, Type: "float32",
				Sizes: []int{4, 1 << 20}, Rewrite: true}
			libraries := map[string]bool{}
			for _, c := range s.Commands(j) {
				libraries[c.Library] = true
				line := strings.Join(c.Args, " ")
				if c.Library != "nccl" &&
					(!strings.Contains(line, collective) ||
						!strings.Contains(line, " 4") && !strings.Contains(line, "1048576") || !strings.Contains(line, "--rewrite")) {
					t.Errorf("%v: unexpected command: %s", c, line)
				}
				if c.Library != Subject && c.Missing == "" {
					t.Errorf("%v is not reported as missing from an empty directory", c)
				}
			}
			if !libraries["openmpi"] || !libraries["mpich"] || !libraries[Subject] {
				t.Errorf("%s over %s is compared with %v", collective, transport, libraries)
			}
		}
	}
}

// TestNoLeakedProcesses checks that a command's children are killed when it times out or exits
// without waiting for them. EOF on a FIFO shows that the child is gone.
func TestNoLeakedProcesses(t *testing.T) {
	for name, script := range map[string]string{
		"hangs":  "(sleep 600 >pipe) & sleep 600",
		"leaves": "(sleep 600 >pipe 2>&1) >/dev/null 2>&1 & read line <ready",
	} {
		t.Run(name, func(t *testing.T) {
			t.Chdir(t.TempDir())
			for _, fifo := range []string{"pipe", "ready"} {
				if err := syscall.Mkfifo(fifo, 0o600); err != nil {
					t.Skip(err)
				}
			}
			ended := make(chan error, 1)
			go func() {
				pipe, err := os.Open("pipe") // blocks until the child opens the FIFO
				if err != nil {
					ended <- err
					return
				}
				defer pipe.Close()
				if name == "leaves" {
					err = os.WriteFile(filepath.Join(".", "ready"), []byte("go\n"), 0)
				}
				if err == nil {
					err = pipe.SetReadDeadline(time.Now().Add(time.Minute))
				}
				if err == nil {
					_, err = pipe.Read(make([]byte, 1))
				}
				ended <- err
			}()
			_, _ = runWithTimeout(context.Background(), 2*time.Second, shell("gloo", name, script))
			if err := <-ended; err == nil || os.IsTimeout(err) {
				t.Errorf("child process is still running: %v", err)
			}
		})
	}
}
