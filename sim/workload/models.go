package workload

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/ringo-ccl/ringo/sim"
)

// model describes a neural network by its gradient size, its compute time per step, and the
// fraction of the AllReduce that overlaps computation.
type model struct {
	name    string
	bytes   float64
	step    time.Duration
	overlap float64
}

// models lists common networks with float32 gradients on a V100. Step times are approximate; only
// their ratio to the AllReduce time matters.
var models = []model{
	{name: "resnet50", bytes: 102e6, step: 180 * time.Millisecond, overlap: 0.5},
	{name: "vgg16", bytes: 553e6, step: 270 * time.Millisecond, overlap: 0.5},
	{name: "bert-base", bytes: 438e6, step: 300 * time.Millisecond, overlap: 0.5},
	{name: "inception3", bytes: 95e6, step: 230 * time.Millisecond, overlap: 0.5},
	{name: "lstm", bytes: 260e6, step: 150 * time.Millisecond, overlap: 0.3},
}

// modernModels lists the networks of the modern mix, with bfloat16 gradients. Step times are estimates
// for 400 TFLOP/s, at 6 operations per parameter and token (4 for LoRA).
var modernModels = []model{
	llama7BLoRA,
	{name: "vit-large", bytes: 610e6, step: 230 * time.Millisecond, overlap: 0.5}, // 256 images
	{name: "gpt2-xl", bytes: 3.1e9, step: 380 * time.Millisecond, overlap: 0.5},   // 16,384 tokens per GPU
	llama7B,
	{name: "llama-13b", bytes: 26e9, step: 6400 * time.Millisecond, overlap: 0.5}, // 32,768 tokens
}

// The models of the gangs mix, with 8,192 tokens per GPU. One barely communicates; the network limits the other.
var (
	llama7BLoRA = model{name: "llama-7b-lora", bytes: 80e6, step: 550 * time.Millisecond, overlap: 0.5}
	llama7B     = model{name: "llama-7b", bytes: 13.5e9, step: 830 * time.Millisecond, overlap: 0.5}
)

// selectModels returns the named model, the models of the job mix for "mixed", or none for "none".
func selectModels(name, mix string) ([]model, error) {
	switch {
	case name == "none":
		return nil, nil
	case name == "mixed" && mix == "modern":
		return modernModels, nil
	case name == "mixed" && mix == "gangs":
		return []model{llama7BLoRA, llama7B}, nil
	case name == "mixed":
		return models, nil
	}

	var available []string
	for _, m := range slices.Concat(models, modernModels) {
		if m.name == name {
			return []model{m}, nil
		}
		available = append(available, m.name)
	}
	return nil, fmt.Errorf("workload: unknown model %q; available: mixed, none, %s", name, strings.Join(available, ", "))
}

// Streams of random numbers. They differ from each other and from streams 0 and 3 of [sim.Run],
// because all get the same seed.
const (
	jobStream   = 1 // for Generate
	modelStream = 2 // for Trace.AssignModels
)

// assignModel assigns j a random model from candidates, if there are any.
func assignModel(j *sim.Job, candidates []model, r *rand.Rand) {
	if len(candidates) == 0 {
		return
	}
	m := candidates[r.IntN(len(candidates))]
	j.Model = m.name
	j.Bytes = m.bytes
	j.Step = m.step
	j.Overlap = m.overlap
}

// AssignModels assigns the named model to every job without a message size. See [Spec.Models] for
// the names; "mixed" picks a random model for each job.
func (t *Trace) AssignModels(name string, seed uint64) error {
	candidates, err := selectModels(name, "")
	if err != nil {
		return err
	}

	r := rand.New(rand.NewPCG(seed, modelStream))
	for _, a := range t.Jobs {
		if a.Bytes == 0 {
			assignModel(a.Job, candidates, r)
		}
	}
	return nil
}

// Communicates reports whether any multi-GPU job has a nonzero message size.
func (t *Trace) Communicates() bool {
	return slices.ContainsFunc(t.Jobs, func(a Arrival) bool { return a.GPUs > 1 && a.Bytes > 0 })
}
