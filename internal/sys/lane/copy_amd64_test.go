//go:build !purego && !race

package lane

import (
	"testing"

	"github.com/klauspost/cpuid/v2"
	"github.com/stretchr/testify/assert"
)

func TestOnlyAMDUsesNonTemporalStores(t *testing.T) {
	vendor := vendorPrefix()
	text := string([]byte{byte(vendor), byte(vendor >> 8), byte(vendor >> 16), byte(vendor >> 24)})
	assert.Equal(t, cpuid.CPU.VendorString[:4], text)

	assert.Equal(t, cpuid.CPU.VendorID == cpuid.AMD, newMesh(testGeometry, 1).pools[0].nonTemporal, cpuid.CPU.VendorString)
}
