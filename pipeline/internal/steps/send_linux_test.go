package steps

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/engine/job"
)

// A page of a file can stall, and only its owner may have to wait for it.
func TestMappedFileIsNotLent(t *testing.T) {
	inGroup(t, "broadcast", localPair, func(t *testing.T, g *group) {
		c := g.prepareCMAOf(1<<20, func() { t.Error("the receiver has read the file") })
		root := c.jobs[0]
		name := filepath.Join(t.TempDir(), "weights")
		require.NoError(t, os.WriteFile(name, root.Source.Host, 0o600))

		file, err := os.Open(name)
		require.NoError(t, err)
		defer file.Close()
		mapped, err := unix.Mmap(int(file.Fd()), 0, len(root.Source.Host), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE)
		require.NoError(t, err)
		defer unix.Munmap(mapped)
		root.Source = job.Buffer{Host: mapped, InHugePages: true}

		sending := g.startRank(c, 0)
		assert.NoError(t, g.startRank(c, 1).result(t))
		assert.NoError(t, sending.result(t))
	})
}
