package allreduce

import (
	"cmp"
	"fmt"
	"log/slog"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/control/env"
	"github.com/ringo-ccl/ringo/internal/control/notify"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/rendezvous"
)

// setJob gives the test the environment of rank 0 of a job.
func setJob(t *testing.T) {
	t.Setenv("RINGO_RANK", "0")
	t.Setenv("RINGO_WORLD_SIZE", "4")
	t.Setenv("RINGO_STORE", "tcp://127.0.0.1:1")
}

// TestVariablesStayInTheirScopes gives each variable that describes the job a value that changes the settings, the
// log or the error of the groups that read it, and checks which groups those are.
func TestVariablesStayInTheirScopes(t *testing.T) {
	testenv.SetHome(t)
	store := rendezvous.NewMemory()
	defer store.Close()
	groups := map[env.Scope]Config{
		env.Job:     {},
		env.Ranks:   {Name: "second"},
		env.Store:   {Name: "second", WorldSize: 4},
		env.Process: {WorldSize: 4, Store: store, Token: []byte("secret-token-for-tests")},
	}
	values := map[string]string{"RINGO_RANK": "1", "RINGO_WORLD_SIZE": "5", "RINGO_PLAINTEXT": "maybe"}

	for _, v := range env.Variables {
		if v.Scope == env.Process || v.Name == "RINGO_LEASE_DIR" { // which package ddp reads and tests
			continue
		}

		for scope, c := range groups {
			t.Run(v.Name+"/"+scope.String(), func(t *testing.T) {
				setJob(t)
				if v.Name == "RINGO_SERVICE" {
					t.Setenv("RINGO_STORE", "")
					t.Setenv("JOB_COMPLETION_INDEX", "0")
					t.Setenv("JOB_NAME", "train")
					t.Setenv(v.Name, "service")
				}

				before := describeSettings(c)
				t.Setenv(v.Name, cmp.Or(values[v.Name], "invalid"))
				after := describeSettings(c)

				switch {
				case scope >= v.Scope:
					assert.NotEqual(t, before, after)
				case scope == env.Store && isPosition(v.Name):
					// The launcher's ranks decide who serves its store.
				case scope == env.Ranks && v.Name == notify.Variable:
					// The group may stand in for the launcher's.
				default:
					assert.Equal(t, before, after)
				}
			})
		}
	}
}

func isPosition(name string) bool {
	return name == "RINGO_RANK" || name == "RINGO_WORLD_SIZE" || name == "RINGO_LOCAL_RANK" || name == "RINGO_LOCAL_WORLD_SIZE"
}

// describeSettings returns everything that Join derives from c and the environment, including warnings.
func describeSettings(c Config) string {
	var log strings.Builder
	c.Logger = slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelWarn}))
	c, err := c.complete()
	if err != nil {
		return err.Error()
	}
	notifyFile := "" // to which the group reports its membership
	if n := c.newNotifier(); n.hasJobRanks {
		notifyFile = n.path
	}

	// These are new pointers each time.
	c.Logger = nil
	c.Drivers = nil
	c.beaconDrivers = nil
	c.profile = nil
	return fmt.Sprintf("%+v %s %s", c, notifyFile, log.String())
}

func TestIndependentGroupEncrypts(t *testing.T) {
	setJob(t)
	store := rendezvous.NewMemory()
	defer store.Close()

	for _, value := range []string{"", "true"} { // which concerns the network of the launcher's job
		t.Setenv("RINGO_PLAINTEXT", value)
		c, err := Config{WorldSize: 2, Store: store}.Resolve()
		require.NoError(t, err)
		assert.False(t, c.Plaintext, "RINGO_PLAINTEXT=%s", value)
	}
}
