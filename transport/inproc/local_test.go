package inproc_test

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/inproc"
	"github.com/ringo-ccl/ringo/transport/transporttest"
)

func TestLocalConformance(t *testing.T) {
	testenv.Long(t)
	transporttest.Run(t, transporttest.ForDriver(inproc.Local{}))
}

// TestLocalJobs checks that all jobs of a process have the same locality.
func TestLocalJobs(t *testing.T) {
	locality := func(job uint64) string {
		tr, err := inproc.Local{}.Open(t.Context(), transport.Identity{Job: job, WorldSize: 2})
		require.NoError(t, err)
		defer tr.Close()

		l, err := tr.Listen(t.Context())
		require.NoError(t, err)
		return tr.(extension.SharedMemory).Locality(l.Addr())
	}

	assert.Equal(t, locality(1), locality(2))
}
