// Package gpuflag implements the --device flag, which selects host memory or a GPU for each rank.
package gpuflag

import (
	"errors"
	"strconv"
	"strings"

	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/cuda"
)

// Selection is a value of --device. The zero value selects host memory.
type Selection struct {
	Enabled bool // buffers are in GPU memory
	Index   int  // the number of the GPU, or ByLocalRank
}

// ByLocalRank is the Index that assigns the GPUs of a host to its ranks round-robin.
const ByLocalRank = -1

// Kinds lists the values that have no index.
var Kinds = cli.Choice{Noun: "device", Available: []string{"cpu", "cuda"}}

// Parse parses "cpu", "cuda" or "cuda:N".
func Parse(text string) (Selection, error) {
	text = strings.ToLower(text)
	switch text {
	case "cpu":
		return Selection{}, nil
	case "cuda":
		return Selection{Enabled: true, Index: ByLocalRank}, nil
	}

	number, isGPU := strings.CutPrefix(text, "cuda:")
	index, err := strconv.Atoi(number)
	if !isGPU || err != nil || index < 0 {
		return Selection{}, errors.New("want cpu, cuda or cuda:N")
	}
	return Selection{Enabled: true, Index: index}, nil
}

// Check returns a usage error if this host lacks the selected GPU.
func (s Selection) Check() error {
	if !s.Enabled {
		return nil
	}
	count, err := cuda.Count()
	switch {
	case err != nil:
		return cli.Usagef("--device: %w", err)
	case count == 0:
		return cli.Usagef("--device cuda: no GPU found")
	case s.Index >= count:
		return cli.Usagef("--device cuda:%d: out of range; this host has %d GPUs, numbered from 0", s.Index, count)
	}
	return nil
}

// Open opens the GPU of this process.
func (s Selection) Open() (cuda.Device, error) {
	if s.Index == ByLocalRank {
		return cuda.OpenLocal()
	}
	return cuda.Open(s.Index)
}

// OpenInProcess opens the GPU of one of the ranks that this process runs as goroutines.
func (s Selection) OpenInProcess(rank int) (cuda.Device, error) {
	if s.Index == ByLocalRank {
		return cuda.OpenForRank(rank)
	}
	return cuda.Open(s.Index)
}
