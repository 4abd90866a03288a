package rdzv

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestSmallJobRetainsLittleHistory(t *testing.T) {
	table := newTable()
	for range 1000 { // about four times minHistory
		_, err := table.txn(noNamespace, nil, []Op{Put("key", make([]byte, 1024), 0)})
		require.NoError(t, err)
	}

	require.LessOrEqual(t, table.historySize, minHistory)
	require.True(t, table.changes("", 1).snapshot, "a watcher that has missed all writes")
	require.False(t, table.changes("", table.revision-100).snapshot, "a watcher that has missed 100")
}
