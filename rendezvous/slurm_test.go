package rendezvous

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestSlurmLocalSize(t *testing.T) {
	for _, test := range []struct {
		tasks, node string
		want        int
	}{
		{"4", "0", 4},
		{"4(x2),1", "0", 4},
		{"4(x2),1", "1", 4},
		{"4(x2),1", "2", 1},
		{"2,3(x2),5", "3", 5},
		{"4(x2)", "2", 0},
		{"4(x2)", "", 0},
		{"", "0", 0},
		{"x", "0", 0},
		{"4(x", "0", 0},
		{"0(x2)", "0", 0},
	} {
		got := slurmLocalSize(environ("SLURM_STEP_TASKS_PER_NODE=" + test.tasks + " SLURM_NODEID=" + test.node))
		assert.Equal(t, test.want, got.value, "%q on node %q", test.tasks, test.node)
	}
}

func FuzzParseAddress(f *testing.F) {
	for _, text := range []string{"tcp://h:1", "tcp://[::1]:29500", "tcp://[fe80::1%25eth0]:9", "file:///a/b%20c", "tcp://:1", "file://h/d"} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		a, err := parseAddress(text)
		if err == nil && (a.hostPort == "") == (a.dir == "") {
			t.Fatalf("%q parsed as %+v", text, a)
		}
	})
}
