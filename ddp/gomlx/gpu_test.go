package gomlx_test

import (
	"context"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/ddp"
	"github.com/ringo-ccl/ringo/ddp/gomlx"
	"github.com/ringo-ccl/ringo/observe"
)

// sumSizes records the sizes of AllReduce calls in bytes.
type sumSizes struct {
	mu    sync.Mutex
	sizes []int
}

func (s *sumSizes) WantsSpans() bool { return false }

func (s *sumSizes) Observe(_ context.Context, e observe.Event) {
	if e.Kind == observe.OperationStarted && e.Operation.Name == "allreduce" {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.sizes = append(s.sizes, e.Operation.Bytes)
	}
}

// On a CPU, the bucket of this model is small enough to run as steps, and its largest gradient has a
// message of its own. With 2 samples, one of the 3 ranks is idle.
func TestBucketsOnGPU(t *testing.T) {
	if !strings.HasPrefix(backendConfig, "xla:cuda") {
		t.Skip("needs XLA's CUDA plug-in; run .ci/full training")
	}
	const batch, steps = 2, 3
	want := reference(options{}, batch, steps)

	var log jobLog
	newCluster(t, log.option()).Run(3, func(ctx context.Context, group allreduce.Config) error {
		var sums sumSizes
		group.Observer = observe.Multi(group.Observer, &sums)
		err := onBackend(ddp.Config{BucketBytes: 1000}, func(b *gomlx.Backend) {
			assertSame(t, want, must(runSteps(b, options{}, batch, steps)), tolerance)
		})(ctx, group)

		// The smallest gradient has 4 elements.
		gradients := slices.DeleteFunc(sums.sizes, func(bytes int) bool { return bytes < 4*8 })
		assert.Equal(t, slices.Repeat([]int{32 << 10}, steps), gradients)
		return err
	})
	assert.Empty(t, log.containing("copied through host memory"))
}

func TestCopiesThroughHostAreLoggedOnce(t *testing.T) {
	backend := plainBackend()
	defer backend.Finalize()
	want := 0
	if !backend.HasSharedBuffers() && !strings.HasPrefix(backendConfig, "xla:cuda") {
		want = 2 // once for each rank
	}

	var log jobLog
	newCluster(t, log.option()).Run(2, onBackend(strict, func(b *gomlx.Backend) { must(runSteps(b, options{}, 4, 2)) }))
	assert.Len(t, log.containing("gradients are copied through host memory"), want)
}
