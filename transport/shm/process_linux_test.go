package shm

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"io"
	"os"
	"os/exec"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/transport"
)

// childConfig describes the rank of a three-rank job that runs in a child process.
type childConfig struct {
	Rank    int
	User    uint32
	FreeFDs int // descriptors available when Map starts; 0 means no limit
	Token   string
}

// mapWithChild runs Map on cfg and on two ranks in this process, and returns the results of the two.
func mapWithChild(t *testing.T, cfg childConfig) (errs [2]error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	// other users may not have access to os.Args[0]
	cmd := exec.CommandContext(ctx, "/proc/self/exe", "-test.run=^TestChildProcess$")
	what, err := json.Marshal(cfg)
	require.NoError(t, err)
	cmd.Env = append(os.Environ(), "RINGO_TEST_PROCESS="+string(what))
	if cfg.User != 0 {
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: cfg.User, Gid: cfg.User}}
	}
	in, err := cmd.StdinPipe()
	require.NoError(t, err)
	out, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	defer cmd.Wait()
	defer in.Close()
	address, err := bufio.NewReader(out).ReadString('\n')
	require.NoError(t, err)
	addrs := map[int]string{cfg.Rank: strings.TrimSpace(address)}
	var trs []*Transport
	for rank := range 3 {
		if rank != cfg.Rank {
			tr, addr := cfg.listen(t, rank)
			trs, addrs[rank] = append(trs, tr), addr
		}
	}
	require.NoError(t, json.NewEncoder(in).Encode(addrs))
	var both sync.WaitGroup
	for i, tr := range trs {
		both.Go(func() { errs[i] = tr.Map(ctx, addrs, 4096) })
	}
	both.Wait()
	for _, tr := range trs {
		assert.NoError(t, errors.Join(tr.Close(), tr.Unmap()))
	}
	return errs
}

// listen opens a rank of cfg's job.
func (cfg childConfig) listen(t *testing.T, rank int) (*Transport, string) {
	t.Helper()
	tr, err := New(Config{}).Open(t.Context(), transport.Identity{Job: 7, Rank: rank, WorldSize: 3, Token: []byte(cfg.Token)})
	require.NoError(t, err)
	l, err := tr.Listen(t.Context())
	require.NoError(t, err)
	return tr.(*Transport), l.Addr()
}

// TestChildProcess is the main function of the process that mapWithChild starts.
func TestChildProcess(t *testing.T) {
	what := os.Getenv("RINGO_TEST_PROCESS")
	if what == "" {
		t.Skip("helper process for other tests")
	}
	var cfg childConfig
	require.NoError(t, json.Unmarshal([]byte(what), &cfg))
	tr, addr := cfg.listen(t, cfg.Rank)
	os.Stdout.WriteString(addr + "\n")
	addrs := map[int]string{}
	require.NoError(t, json.NewDecoder(os.Stdin).Decode(&addrs))
	if cfg.FreeFDs > 0 {
		next, err := unix.Dup(0)
		require.NoError(t, err)
		unix.Close(next)
		limit := uint64(next + cfg.FreeFDs)
		require.NoError(t, unix.Setrlimit(unix.RLIMIT_NOFILE, &unix.Rlimit{Cur: limit, Max: limit}))
	}
	_ = tr.Map(t.Context(), addrs, 4096) // the parent checks the outcome
	io.Copy(io.Discard, os.Stdin)
}
