package main

import (
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/cmd/internal/cmdtest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/rendezvous"
)

// runWithShape runs scenario under ringo run, with a store for the groups that need their own.
func runWithShape(t *testing.T, scenario, shape, flags string) cmdtest.Result {
	store, err := rendezvous.Serve(t.Context(), "127.0.0.1:0", rendezvous.ServerConfig{Insecure: true})
	require.NoError(t, err)
	defer store.Close()

	cmd := execute(t, scenario, strings.Fields(flags)...)
	cmd.Env = append(cmd.Env, shapeVariable+"="+shape, "RINGO_TEST_STORE="+store.Addr())
	return cmdtest.Run(t, cmd)
}

func TestRunIgnoresOtherGroups(t *testing.T) {
	testenv.Long(t)
	const strictJob = "-np 2 -x RINGO_MIN_SIZE=2 -x RINGO_JOIN_TIMEOUT=1m"
	for shape, flags := range map[string]string{
		"":                 "-np 2", // the same name as the job's group
		"name":             strictJob + " --spares 1",
		"name early":       strictJob,
		"store":            strictJob,
		"store early":      strictJob,
		"name ranks":       strictJob + " --spares 1",
		"name ranks early": strictJob,
		"store ranks":      strictJob + " --spares 1",
	} {
		t.Run(shape, func(t *testing.T) {
			t.Parallel()
			r := runWithShape(t, "second-group", shape, flags)
			assert.Zero(t, r.Status, "%s%s", r.Stdout, r.Stderr)
			assert.Equal(t, 2, strings.Count(r.Stdout, "size 2, lost []"), r.Stdout)
		})
	}
}

// TestRunSparesOfOnlyGroup checks that spares work in a program whose only group does not have the zero Config.
func TestRunSparesOfOnlyGroup(t *testing.T) {
	testenv.Long(t)
	for _, shape := range []string{"name", "store", "ranks"} {
		t.Run(shape, func(t *testing.T) {
			t.Parallel()
			r := runWithShape(t, "spare", shape, "-np 3 --spares 1")
			assert.Zero(t, r.Status, "%s%s", r.Stdout, r.Stderr)
			assert.Equal(t, 3, strings.Count(r.Stdout, "finished with 3 ranks"), r.Stdout)
		})
	}
}

// TestSecondGroupInEmbeddedStore checks that the job's rank 0 serves the store even if it has another rank in the
// first group that it joins.
func TestSecondGroupInEmbeddedStore(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	cmd := binary.Command(t, "run", "-np", "2", "env", "RINGO_STORE=file://"+t.TempDir(), os.Args[0])
	cmd.Env = append(cmd.Env, scenarioVariable+"=second-group", shapeVariable+"=name ranks early")
	r := cmdtest.Run(t, cmd)
	assert.Zero(t, r.Status, "%s%s", r.Stdout, r.Stderr)
}

// TestRunKeepsConfiguredToken checks that the ranks have the user's token for their other groups.
func TestRunKeepsConfiguredToken(t *testing.T) {
	tokenOfRank := func(token string) string {
		cmd := binary.Command(t, "run", "-np", "1", "--label=false", "sh", "-c", "echo $RINGO_TOKEN")
		cmd.Env = append(cmd.Env, "RINGO_TOKEN="+token)
		return strings.TrimSpace(cmdtest.Run(t, cmd).Stdout)
	}

	assert.Equal(t, "secret-token-for-tests", tokenOfRank("secret-token-for-tests"))
	generated := tokenOfRank("")
	assert.NotEqual(t, generated, tokenOfRank(generated))
}
