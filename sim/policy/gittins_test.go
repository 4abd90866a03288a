package policy

import (
	"testing"

	"github.com/ringo-ccl/ringo/internal/test/resave"
	"github.com/ringo-ccl/ringo/internal/test/storedtest"
)

func TestResavedSizes(t *testing.T) {
	resave.Check(t, "duration\n3600\n60\n7200.5\n", func(text []byte) (jobSizes, error) {
		return readSizes(storedtest.TempFile(t, "sizes.csv", text))
	})
}
