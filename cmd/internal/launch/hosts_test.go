package launch

import (
	"testing"

	"github.com/ringo-ccl/ringo/cmd/internal/remote"
	"github.com/ringo-ccl/ringo/internal/test/resave"
	"github.com/ringo-ccl/ringo/internal/test/storedtest"
)

func TestResavedHostfile(t *testing.T) {
	const hostfile = "node1 slots=2\n# the second rack\nnode2:4\nnode3\nnode3\n"
	resave.Check(t, hostfile, func(text []byte) (remote.Layout, error) {
		return readHostfile(storedtest.TempFile(t, "hosts", text))
	})
}
