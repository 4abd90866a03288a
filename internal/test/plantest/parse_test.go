package plantest

import (
	"runtime"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestParseErrors(t *testing.T) {
	const (
		v      = "ringo schedule 1\n"
		header = v + "allreduce x ranks 2 chunks 2\n"
	)
	for _, tt := range []struct{ text, want string }{
		{"", "line 1: unexpected end of input"},
		{"ringo schedule 1", `line 1: the line "ringo schedule 1" has no newline`},
		{"ringo schedule 2\n", `line 1: "ringo schedule 2" is not "ringo schedule 1"`},
		{v, "line 2: unexpected end of input"},
		{v + "broadcast x ranks 2 chunks 2\n", `line 2: "broadcast x ranks 2 chunks 2" is not "COLLECTIVE`},
		{v + "allreduce x ranks 02 chunks 2\n", "line 2: \"allreduce x ranks 02 chunks 2\" is not"},
		{v + "allreduce x ranks 2 chunks +2\n", "line 2: \"allreduce x ranks 2 chunks +2\" is not"},
		{v + "allreduce x ranks 2 chunks 2 \n", "line 2: \"allreduce x ranks 2 chunks 2 \" is not"},
		{v + "allreduce x ranks 2 chunks 9999999999\n", "line 2: \"allreduce x ranks 2 chunks 9999999999\" is not"},
		{v + "allreduce x ranks 65537 chunks 2\n", "rank count 65537 is not in 1..65536"},
		{v + "allreduce x ranks 2 chunks 1048577\n", "chunk count 1048577 is not in 1..1048576"},
		{v + "allreduce x y ranks 2 chunks 2\n", `name "x y" is not one word`},
		{v + "allreduce " + strings.Repeat("x", 65) + " ranks 2 chunks 2\n", "name "},
		{header, "the plan has 2 ranks but lists the steps of 0"},
		{header + "rank 0\n", "the plan has 2 ranks but lists the steps of 1"},
		{header + "rank 1\n", "line 3: got rank 1, want rank 0"},
		{header + "rank 0\nrank 1\nrank 2\n", "line 5: rank 2 is out of range for 2 ranks"},
		{header + "rank x\n", `line 3: "rank x" is neither "rank N" nor an indented step`},
		{header + "\n", `line 3: "" is neither`},
		{header + "  finish 0:1\n", "line 3: step before the first rank"},
		{header + "rank 0\n  finish 0:1", `line 4: the line "  finish 0:1" has no newline`},
		{header + "rank 0\n  finish 0:1 \n", `line 4: "finish 0:1 " is not a step`},
		{header + "rank 0\n  finish 0:1\r\n", `line 4: "finish 0:1\r" is not a step`},
		{header + "rank 0\n  send 0:1\n", `line 4: "send 0:1" is not a step`},
		{header + "rank 0\n  send 0:1 from 1\n", `line 4: "send 0:1 from 1" is not a step`},
		{header + "rank 0\n  recv 0:1 to 1\n", `line 4: "recv 0:1 to 1" is not a step`},
		{header + "rank 0\n  recv :1 from 1\n", `line 4: "recv :1 from 1" is not a step`},
		{header + "rank 0\n  shout 0:1 to 1\n", `line 4: "shout 0:1 to 1" is not a step`},
		{header + "rank 0\n  send 0:1 to 0\nrank 1\n", "rank 0 step 0 (send 0:1 to 0): the peer is the rank itself"},
		{header + "rank 0\n  send 1:3 to 1\nrank 1\n", "rank 0 step 0 (send 1:3 to 1): range 1:3 exceeds the plan's 2 chunks"},
	} {
		_, err := ParsePlan([]byte(tt.text))
		if err == nil || !strings.HasPrefix(err.Error(), "schedule: "+tt.want) {
			t.Errorf("%q: got %v, want %s", tt.text, err, tt.want)
		}
	}
}

// TestParseBoundsMemory parses a short input whose header declares a huge plan.
func TestParseBoundsMemory(t *testing.T) {
	text := []byte("ringo schedule 1\nallreduce x ranks 65536 chunks 1048576\nrank 0\n")

	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	_, err := ParsePlan(text)
	runtime.ReadMemStats(&after)

	assert.Error(t, err, "only 1 of 65536 ranks is listed")
	assert.LessOrEqual(t, after.TotalAlloc-before.TotalAlloc, uint64(64<<10), "memory for %d bytes of text", len(text))
}
