package shm

import (
	"bufio"
	"context"
	"encoding/json"
	"io"
	"os"
	"os/exec"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/transport"
)

// childConfigEnv makes TestChildProcess run a rank. Its value is a childConfig in JSON.
const childConfigEnv = "RINGO_TEST_PROCESS"

// childJobSize is the number of ranks in the job of mapWithChild.
const childJobSize = 3

// childConfig describes the one rank of a job that runs in a child process.
type childConfig struct {
	Rank    int
	User    uint32 // UID and GID; 0 means those of the parent
	FreeFDs int    // descriptors available when Map starts; 0 means no limit
	Token   string
}

// mapWithChild runs Map on cfg and on two ranks in this process, and returns the results of the two.
//
// The child prints its address and reads the addresses of all ranks. After Map, it stays alive until
// its standard input is closed.
func mapWithChild(t *testing.T, cfg childConfig) [2]error {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testenv.TimeLimit(20*time.Second))
	defer cancel()

	cmd := cfg.command(t, ctx)
	toChild, err := cmd.StdinPipe()
	require.NoError(t, err)
	fromChild, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	defer cmd.Wait()
	defer toChild.Close()

	childAddr, err := bufio.NewReader(fromChild).ReadString('\n')
	require.NoError(t, err)
	addrs := map[int]string{cfg.Rank: strings.TrimSpace(childAddr)}
	var trs []*shmTransport
	for rank := range childJobSize {
		if rank != cfg.Rank {
			tr, addr := cfg.listen(t, rank)
			trs = append(trs, tr)
			addrs[rank] = addr
		}
	}
	require.NoError(t, json.NewEncoder(toChild).Encode(addrs))

	var errs [2]error
	var wg sync.WaitGroup
	for i, tr := range trs {
		wg.Go(func() { errs[i] = tr.Map(ctx, addrs, 4096) })
	}
	wg.Wait()
	closeAll(t, trs...)
	return errs
}

// command returns the command that runs TestChildProcess with cfg.
func (cfg childConfig) command(t *testing.T, ctx context.Context) *exec.Cmd {
	encoded, err := json.Marshal(cfg)
	require.NoError(t, err)

	// Another user may not have access to os.Args[0].
	cmd := exec.CommandContext(ctx, "/proc/self/exe", "-test.run=^TestChildProcess$")
	cmd.Env = append(os.Environ(), childConfigEnv+"="+string(encoded))
	if cfg.User != 0 {
		runAs(cmd, cfg.User)
	}
	return cmd
}

// runAs makes cmd run with id as its UID and GID.
func runAs(cmd *exec.Cmd, id uint32) {
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: id, Gid: id}}
}

// listen opens a rank of cfg's job and returns it with its address.
func (cfg childConfig) listen(t *testing.T, rank int) (*shmTransport, string) {
	t.Helper()
	id := transport.Identity{Job: 7, Rank: rank, WorldSize: childJobSize, Token: []byte(cfg.Token)}
	return listenAs(t, id)
}

// listenAs opens a transport and returns it with its address.
func listenAs(t testing.TB, id transport.Identity) (*shmTransport, string) {
	t.Helper()
	tr, err := New(Config{}).Open(t.Context(), id)
	require.NoError(t, err)
	l, err := tr.Listen(t.Context())
	require.NoError(t, err)
	return tr.(*shmTransport), l.Addr()
}

// limitDescriptors sets RLIMIT_NOFILE for the rest of the process's life.
func limitDescriptors(t *testing.T, limit uint64) {
	require.NoError(t, unix.Setrlimit(unix.RLIMIT_NOFILE, &unix.Rlimit{Cur: limit, Max: limit}))
}

// TestChildProcess is the main function of the process that mapWithChild starts.
func TestChildProcess(t *testing.T) {
	encoded := os.Getenv(childConfigEnv)
	if encoded == "" {
		t.Skip("helper process for other tests")
	}
	var cfg childConfig
	require.NoError(t, json.Unmarshal([]byte(encoded), &cfg))

	tr, addr := cfg.listen(t, cfg.Rank)
	os.Stdout.WriteString(addr + "\n")
	addrs := map[int]string{}
	require.NoError(t, json.NewDecoder(os.Stdin).Decode(&addrs))

	if cfg.FreeFDs > 0 {
		lowestFree, err := unix.Dup(0)
		require.NoError(t, err)
		unix.Close(lowestFree)
		limitDescriptors(t, uint64(lowestFree+cfg.FreeFDs))
	}

	_ = tr.Map(t.Context(), addrs, 4096) // the parent checks the outcome
	io.Copy(io.Discard, os.Stdin)
}
