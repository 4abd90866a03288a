package rendezvous

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestSmallJobRetainsLittleHistory(t *testing.T) {
	table := newTable()
	for range 1000 {
		_, err := table.txn("", nil, []Op{Put("key", make([]byte, 1024), 0)})
		require.NoError(t, err)
	}
	require.LessOrEqual(t, table.historySize, minHistory)
	require.True(t, table.changes("", 1).snapshot)
	require.False(t, table.changes("", table.revision-100).snapshot)
}
