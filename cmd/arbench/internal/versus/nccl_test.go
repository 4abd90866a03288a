package versus

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const ncclTable = `# nThread 1 nGpus 2 minBytes 8 maxBytes 8 step: 2(factor)
#       size         count      type   redop    root     time   algbw   busbw #wrong     time   algbw   busbw #wrong
#        (B)    (elements)                               (us)  (GB/s)  (GB/s)            (us)  (GB/s)  (GB/s)
           8             2     float     sum      -1    12.50    0.00    0.00      0    11.50    0.00    0.00      3
# Avg bus bandwidth    : 0
`

func TestParseNCCL(t *testing.T) {
	r, err := parseNCCL(ncclTable)
	require.NoError(t, err)
	assert.Equal(t, "20,11.500,11.500,11.500,3,11.500,0.000", r.String())
	for name, table := range map[string]string{
		"no rows":     "# a header\n",
		"not checked": strings.Replace(ncclTable, "3\n", "N/A\n", 1),
		"no time":     strings.Replace(ncclTable, "11.50", "fast", 1),
	} {
		_, err := parseNCCL(table)
		assert.Error(t, err, name)
	}
}
