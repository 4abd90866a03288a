package main

import (
	"fmt"
	"iter"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/gomlx/gomlx/core/tensors"
	"github.com/gomlx/gomlx/ml/train"
)

// text holds ASCII characters. Sample i is the window that starts at i, and its label is the next character.
type text []byte

// readText reads a file and holds out every tenth block.
func readText(file string) (training, heldOut text, err error) {
	const (
		blockSize = 4096
		period    = 10 // in blocks, of which the last is held out
	)
	if file == "" {
		root, err := exec.Command("go", "env", "GOROOT").Output()
		if err != nil {
			return nil, nil, fmt.Errorf("locate GOROOT: %w; name a text file with -text", err)
		}
		file = filepath.Join(strings.TrimSpace(string(root)), "src/testdata/Isaac.Newton-Opticks.txt")
	}

	data, err := os.ReadFile(file)
	if err != nil {
		return nil, nil, fmt.Errorf("%w; name a text file with -text", err)
	}
	if len(data) < period*blockSize {
		return nil, nil, fmt.Errorf("%s has %d bytes, want at least %d", file, len(data), period*blockSize)
	}

	for i, c := range data {
		part := &training
		if block := i / blockSize; block%period == period-1 {
			part = &heldOut
		}
		*part = append(*part, min(c, alphabet-1)) // map non-ASCII bytes to the last ASCII character
	}
	return training, heldOut, nil
}

func (t text) samples() int { return len(t) - window }

func (t text) load(indices []int) (train.Batch, error) {
	return train.Batch{
		Inputs: []*tensors.Tensor{t.gather(indices, 0, window)},
		Labels: []*tensors.Tensor{t.gather(indices, window, 1)},
	}, nil
}

// gather returns one row of n characters from the given offset of each sample.
func (t text) gather(indices []int, offset, n int) *tensors.Tensor {
	rows := make([]int32, 0, len(indices)*n)
	for _, i := range indices {
		for _, c := range t[i+offset:][:n] {
			rows = append(rows, int32(c))
		}
	}
	return tensors.FromFlatDataAndDimensions(rows, len(indices), n)
}

// sequential is a train.Dataset that yields each sample once.
type sequential struct{ text }

func (d sequential) Name() string { return "held-out text" }

func (d sequential) Iter() iter.Seq2[train.Batch, error] {
	return func(yield func(train.Batch, error) bool) {
		for first := 0; first < d.samples(); first += *batchSize {
			indices := make([]int, min(*batchSize, d.samples()-first))
			for i := range indices {
				indices[i] = first + i
			}
			if !yield(d.load(indices)) {
				return
			}
		}
	}
}

// trigramLoss returns the held-out loss in nats per byte of a trigram model with additive smoothing.
func trigramLoss(training, heldOut text) (loss float64) {
	const smoothing = 0.01
	pairs, triples := map[[2]byte]float64{}, map[[3]byte]float64{}
	for t := training; len(t) >= 3; t = t[1:] {
		pairs[[2]byte(t)]++
		triples[[3]byte(t)]++
	}

	// Predict the same characters as the network does, whose first label follows a whole window.
	for t := heldOut[window-2:]; len(t) >= 3; t = t[1:] {
		loss -= math.Log((triples[[3]byte(t)] + smoothing) / (pairs[[2]byte(t)] + smoothing*alphabet))
	}
	return loss / float64(heldOut.samples())
}
