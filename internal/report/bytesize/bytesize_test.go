package bytesize

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestFormats(t *testing.T) {
	for _, test := range []struct {
		n           int
		long, short string
	}{
		{0, "0 bytes", "0"},
		{1000, "1000 bytes", "1000"},
		{1 << 10, "1 KiB", "1K"},
		{1<<20 + 1, "1048577 bytes", "1048577"},
		{3 << 19, "1536 KiB", "1536K"},
		{64 << 20, "64 MiB", "64M"},
		{1 << 30, "1 GiB", "1G"},
	} {
		assert.Equal(t, test.long, Format(test.n))
		assert.Equal(t, test.short, Short(test.n))
	}
}
