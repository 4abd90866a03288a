//go:build linux && cgo

package verbs

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/internal/net/topo"
)

func TestSilenceHintFitsLinkLayer(t *testing.T) {
	infiniBand := explainSilence(topo.Port{PKeyIndex: 3})
	assert.Contains(t, infiniBand, "partition at index 3")
	assert.NotContains(t, infiniBand, "RoCE")

	assert.Contains(t, explainSilence(topo.Port{Ethernet: true}), "RoCE")
}
