package allreduce_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/rendezvous"
)

func labelsOf(members []allreduce.Member) []string {
	var labels []string
	for _, m := range members {
		labels = append(labels, m.Label)
	}
	return labels
}

// startAs makes a process with the given rank and label call Join. It has the number of its rank.
func (f *fleet) startAs(rank int, label string) {
	f.cfg.Rank = rank
	f.cfg.Label = label
	f.start(rank)
}

func (c *cluster) recoverFromCrash(rank int) error {
	next, err := c.groups[rank].Recover(c.t.Context(), c.barrier(rank))
	if err != nil {
		return err
	}
	return c.replace(rank, next)
}

func TestLabelsFollowMembers(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		longest := strings.Repeat("é", 128)
		cfg.Spares = 1
		f := newFleet(t, 4, cfg)
		requireLabels := func(want []string, processes ...int) {
			t.Helper()
			for _, p := range processes {
				require.Equal(t, want, labelsOf(f.groups[p].Members()), "process %d", p)
			}
		}

		for rank, label := range []string{"trainer", "", longest, `a "spare" <b>=1`} {
			f.startAs(rank, label)
		}
		f.await(0, 1, 2)
		requireLabels([]string{"trainer", "", longest}, 0, 1, 2)

		f.requireOn(func(rank int) error {
			reversed, err := f.groups[rank].Split(t.Context(), 0, -rank)
			if err != nil {
				return err
			}
			assert.Equal(t, []string{longest, "", "trainer"}, labelsOf(reversed.Members()))
			return reversed.Close()
		}, 0, 1, 2)

		// The spare takes the rank of the trainer, but keeps its own label.
		f.crash(0)
		f.requireOn(f.recoverFromCrash, 1, 2)
		f.await(3)
		requireLabels([]string{`a "spare" <b>=1`, "", longest}, 1, 2, 3)
		assert.Equal(t, []string{"trainer"}, labelsOf(f.groups[1].Lost()))

		f.requireOn(func(rank int) error { return f.shrinkExcluding(rank, 1) }, 2, 3)
		requireLabels([]string{`a "spare" <b>=1`, longest}, 2, 3)

		f.startAs(0, "new trainer")
		f.requireOn(f.grow, 2, 3)
		f.await(0)
		requireLabels([]string{`a "spare" <b>=1`, "new trainer", longest}, 0, 2, 3)
	})
}

func TestLabelsOfWorkers(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		cfg.MinSize = 2
		f := newFleet(t, 3, cfg)
		for w := range 2 {
			f.cfg.Label = fmt.Sprint("worker ", w)
			f.start(w)
		}
		f.await(0, 1)

		f.cfg.Label = "worker 2"
		f.start(2)
		f.requireOn(f.grow, 0, 1)
		f.await(2)

		for _, reader := range f.groups[:3] {
			for w, g := range f.groups[:3] {
				assert.Equal(t, fmt.Sprint("worker ", w), reader.Members()[g.Rank()].Label)
			}
		}
	})
}

func TestLabelAndVersionFromEnvironment(t *testing.T) {
	t.Setenv("RINGO_RANK", "0")
	t.Setenv("RINGO_WORLD_SIZE", "1")
	t.Setenv("RINGO_LABEL", "worker")
	t.Setenv("RINGO_PROGRAM_VERSION", "v1")
	store := rendezvous.NewMemory()
	defer store.Close()

	for name, test := range map[string]struct {
		config         allreduce.Config
		label, version string
	}{
		"the launcher's group": {label: "worker", version: "v1"},
		"fields":               {config: allreduce.Config{Label: "trainer", ProgramVersion: "v2"}, label: "trainer", version: "v2"},
		"an independent group": {config: allreduce.Config{Store: store, WorldSize: 2}, label: "worker"},
	} {
		resolved, err := test.config.Resolve()
		require.NoError(t, err, name)
		assert.Equal(t, test.label, resolved.Label, name)
		assert.Equal(t, test.version, resolved.ProgramVersion, name)
	}
}

func TestInvalidLabelOrVersion(t *testing.T) {
	for text, want := range map[string]string{
		strings.Repeat("a", 257): "has 257 bytes, want at most 256",
		"two\nlines":             `is "two\nlines", want printable UTF-8`,
		"\x1b[2J":                `is "\x1b[2J", want printable UTF-8`,
		"\u202eright to left":    `is "\u202eright to left", want printable UTF-8`,
		"\xff":                   `is "\xff", want printable UTF-8`,
	} {
		_, err := allreduce.Join(t.Context(), allreduce.Config{WorldSize: 1, Label: text})
		require.ErrorIs(t, err, allreduce.ErrInvalid)
		assert.ErrorContains(t, err, "Label (RINGO_LABEL) "+want)

		_, err = allreduce.Join(t.Context(), allreduce.Config{WorldSize: 1, ProgramVersion: text})
		require.ErrorIs(t, err, allreduce.ErrInvalid)
		assert.ErrorContains(t, err, "ProgramVersion (RINGO_PROGRAM_VERSION) "+want)
	}
}
