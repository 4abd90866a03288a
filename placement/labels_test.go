package placement_test

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/placement"
)

func TestLocationFromLabels(t *testing.T) {
	labels := map[string]string{"topology.kubernetes.io/zone": "z1", "fabric.topograph.run/tier-0": "l1", "example.com/row": "7"}
	assert.Equal(t, "zone=z1/rack=l1/node=n3", placement.LocationFromLabels("n3", labels, nil))
	assert.Equal(t, "zone=z1/rack=l1/node=n3", placement.LocationFromLabels("n3", labels, &placement.Hint{}), "the hint has no levels")

	h := &placement.Hint{Levels: []placement.Preference{
		{Level: placement.Level{Name: "node"}},
		{Level: placement.Level{Name: "row", Label: "example.com/row"}},
		{Level: placement.Level{Name: "hall", Label: "example.com/hall"}},
		{},
	}}
	assert.Equal(t, "row=7/node=n3", placement.LocationFromLabels("n3", labels, h), "the node has no hall label")
}
