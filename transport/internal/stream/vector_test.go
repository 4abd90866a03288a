//go:build unix

package stream

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestVectorBoundsSystemCalls(t *testing.T) {
	var v vector
	v.add(make([]byte, 3*maxBurst))
	assert.Len(t, v.at(0), maxBurst)
	assert.Equal(t, maxBurst, v.bytes)
}
