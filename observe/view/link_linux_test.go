package view

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/internal/test/testhosts"
	"github.com/ringo-ccl/ringo/reduce"
)

// TestShapedLink checks that both a full trace and a live snapshot single out the slow link of a ring.
func TestShapedLink(t *testing.T) {
	testenv.Long(t)
	testenv.NeedTimed(t) // on a busy machine, a rank can delay the ring more than the link does
	for from := range int32(4) {
		t.Run(fmt.Sprint("from rank ", from), func(t *testing.T) {
			net := testhosts.New(t, 4)
			dir := t.TempDir()
			require.NoError(t, net.Hosts[from].Run("", "tc", "qdisc", "add", "dev", testhosts.Ethernet.Name, "root",
				"tbf", "rate", "50mbit", "burst", "64kb", "latency", "400ms"))

			var live, traced analysis
			require.NoError(t, json.Unmarshal(runJob(t, net, dir), &live))

			var v Viewer
			require.NoError(t, v.Open(dir))
			data, err := v.resource(t.Context(), secondCollective)
			require.NoError(t, err)
			require.NoError(t, json.Unmarshal(data, &traced))

			for _, a := range []analysis{live, traced} {
				duration := float64(a.Path[len(a.Path)-1][0])
				t.Logf("gain %.2f%%, next %.2f%%", 100*a.Gains[0].Saved/duration, 100*a.Gains[1].Saved/duration)
				assert.Equal(t, resource{from, (from + 1) % 4}, a.Gains[0].resource)
			}
		})
	}
}

// secondCollective is the analysis of the AllReduce in runRank.
const secondCollective = "analysis/1/2"

// runJob runs one rank per host and returns the analysis that rank 0 prints.
func runJob(t *testing.T, net *testhosts.Network, traceDir string) []byte {
	self, err := os.Executable()
	require.NoError(t, err)

	var ranks []*testhosts.Process
	for rank, host := range net.Hosts {
		cmd := exec.Command(self)
		cmd.Env = append(os.Environ(),
			"RINGO_JOB=view",
			"RINGO_STORE=tcp://"+net.Hosts[0].Addresses[0]+":7000",
			"RINGO_TOKEN=3f1c9a7e5b2d8f406c1e9a7b5d3f2c80",
			fmt.Sprint("RINGO_RANK=", rank),
			"RINGO_WORLD_SIZE=4",
			"RINGO_TRACE_DIR="+traceDir,
			"RINGO_DUMP_DIR=none")
		p, err := host.Launch(fmt.Sprint("rank ", rank), cmd)
		require.NoError(t, err)
		ranks = append(ranks, p)
	}

	for _, p := range ranks {
		status, err := p.Wait(t.Context())
		require.NoError(t, err)
		lines, _ := p.Lines()
		require.Zero(t, status, "%q", lines)
	}

	line, err := ranks[0].WaitForLine(t.Context(), func(line string) bool { return strings.HasPrefix(line, "{") })
	require.NoError(t, err)
	return []byte(line)
}

// TestMain runs a rank instead of the tests in the processes that runJob starts.
func TestMain(m *testing.M) {
	if os.Getenv("RINGO_JOB") != "view" {
		os.Exit(m.Run())
	}
	if err := runRank(context.Background()); err != nil {
		log.Fatal(err)
	}
}

func runRank(ctx context.Context) (err error) {
	g, err := allreduce.Join(ctx, allreduce.Config{Tuning: allreduce.Tuning{Algorithm: "allreduce:ring"}})
	if err != nil {
		return err
	}

	defer func() { err = errors.Join(err, g.Close()) }()

	// The barriers make the ranks start together, and ensure that all have finished before the snapshot.
	if err := g.Barrier(ctx); err != nil {
		return err
	}
	if err := allreduce.AllReduce(ctx, g, make([]float32, 1<<20), reduce.Sum); err != nil {
		return err
	}
	if err := g.Barrier(ctx); err != nil {
		return err
	}

	if g.Rank() == 0 {
		if err := printLiveAnalysis(ctx); err != nil {
			return err
		}
	}
	return g.Barrier(ctx) // the other ranks must stay to answer the snapshot
}

func printLiveAnalysis(ctx context.Context) error {
	url, err := Attach(ctx, nil)
	if err != nil {
		return err
	}

	for _, route := range []string{"POST /api/snapshot", "GET /api/" + secondCollective} {
		status, body, err := call(ctx, url, route, func(*http.Request) {})
		if err != nil || status != http.StatusOK {
			return errors.Join(err, fmt.Errorf("%s: %s", route, body))
		}
		fmt.Printf("%s\n", body)
	}
	return nil
}
