package hostmem

import (
	"testing"
	"testing/fstest"

	"github.com/stretchr/testify/assert"
)

func TestForbidsHugePages(t *testing.T) {
	for _, test := range []struct {
		all, ofSize string
		want        bool
	}{
		{"[always] madvise never", "always [inherit] madvise never", false},
		{"always [madvise] never", "", false},
		{"always madvise [never]", "", true},
		{"always madvise [never]", "always [inherit] madvise never", true},
		{"[always] madvise never", "always inherit madvise [never]", true},
	} {
		settings := fstest.MapFS{"enabled": {Data: []byte(test.all)}}
		if test.ofSize != "" {
			settings["hugepages-2048kB/enabled"] = &fstest.MapFile{Data: []byte(test.ofSize)}
		}
		assert.Equal(t, test.want, forbidsHugePages(settings), test)
	}
}
