package placement_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/placement"
)

// nodeList returns kubectl output with one node for each set of labels.
func nodeList(labels ...string) []byte {
	var items []string
	for i, l := range labels {
		items = append(items, fmt.Sprintf(`{"metadata":{"name":"n%d","labels":{%s}},"spec":{},`+
			`"status":{"allocatable":{"cpu":"7910m","nvidia.com/gpu":"4"}}}`, i, l))
	}
	return fmt.Appendf(nil, `{"kind":"List","apiVersion":"v1","items":[%s]}`, strings.Join(items, ","))
}

func TestParseNodes(t *testing.T) {
	labels := func(spine, leaf int) string {
		return fmt.Sprintf(`"topology.kubernetes.io/zone":"z1","topology.kubernetes.io/region":"r",`+
			`"network.topology.nvidia.com/spine":"s%d","network.topology.nvidia.com/leaf":"l%d"`, spine, leaf)
	}
	topology, err := placement.Parse(nodeList(labels(1, 1), labels(1, 2), labels(2, 3)), placement.ParseOptions{})
	require.NoError(t, err)
	var levels []string
	for _, l := range topology.Levels() {
		levels = append(levels, l.Name+" "+l.Label)
		assert.True(t, l.Assumed)
	}
	assert.Equal(t, []string{
		"node kubernetes.io/hostname", "rack network.topology.nvidia.com/leaf", "block network.topology.nvidia.com/spine", "cluster ",
	}, levels)
	assert.Equal(t, placement.Node{Name: "n1", Location: "s1/l2", Slots: 4}, topology.Nodes()[1])

	_, err = placement.Parse([]byte(`{"kind":"List","items":[]}`), placement.ParseOptions{})
	assert.ErrorContains(t, err, "kubectl get nodes -o json")
}

func TestParseSlurm(t *testing.T) {
	topology, err := placement.Parse([]byte(`# two leaves whose names alternate
SwitchName=leafA Nodes=n[1,3]
SwitchName=leafB Nodes=n2,n04
SwitchName=leafC Nodes=g[08-10]
switchname=spine1 switches=leaf[A-B] # invalid: ranges must be numeric
`), placement.ParseOptions{Slots: 2})
	assert.ErrorContains(t, err, `invalid entry "leaf[A-B]"`)
	assert.Nil(t, topology)
	topology, err = placement.Parse([]byte(`
SwitchName=leafA Nodes=n[1,3]
SwitchName=leafB Nodes=n2,n04
SwitchName=leafC Nodes=g[08-10]
switchname=spine1 switches=leafA,leafB
SwitchName=spine2 Switches=leafC LinkSpeed=100
`), placement.ParseOptions{Slots: 2})
	require.NoError(t, err)
	var nodes []string
	for _, n := range topology.Nodes() {
		nodes = append(nodes, n.Location+"/"+n.Name)
	}
	assert.Equal(t, "spine1/leafA/n1 spine1/leafA/n3 spine1/leafB/n2 spine1/leafB/n04 "+
		"spine2/leafC/g08 spine2/leafC/g09 spine2/leafC/g10", strings.Join(nodes, " "))
	for _, text := range []string{
		"",
		"SwitchName=a Switches=a\nSwitchName=b Nodes=n[1-9999999999]",
		"SwitchName=a Nodes=n Switches=b\nSwitchName=b Switches=a",
		"Nodes=n1",
		"SwitchName=a Nodes=n[1",
	} {
		_, err := placement.Parse([]byte(text), placement.ParseOptions{Slots: 1})
		assert.Error(t, err, text)
	}
}

func TestLocationFromLabels(t *testing.T) {
	labels := map[string]string{"topology.kubernetes.io/zone": "z1", "fabric.topograph.run/tier-0": "l1", "example.com/row": "7"}
	assert.Equal(t, "zone=z1/rack=l1/node=n3", placement.LocationFromLabels("n3", labels, nil))
	h := &placement.Hint{Levels: []placement.Preference{
		{Level: placement.Level{Name: "node"}},
		{Level: placement.Level{Name: "row", Label: "example.com/row"}},
		{Level: placement.Level{Name: "hall", Label: "example.com/hall"}},
		{},
	}}
	assert.Equal(t, "row=7/node=n3", placement.LocationFromLabels("n3", labels, h), "the node has no hall label")
}

func TestParseOptions(t *testing.T) {
	list := nodeList(`"row":"1"`, `"row":"1"`, `"row":"2"`, `"x":"y"`)
	topology, err := placement.Parse(list, placement.ParseOptions{GPUs: 2, Levels: []placement.Level{{Name: "row", Label: "row"}}})
	require.NoError(t, err)
	assert.Equal(t, placement.Node{Name: "n2", Location: "2", Slots: 2}, topology.Nodes()[2])
	assert.Equal(t, "none-n3", topology.Nodes()[3].Location, "the node has no row label")
	_, err = placement.Parse(list, placement.ParseOptions{GPUs: 5})
	assert.ErrorContains(t, err, "no node in the list can run a rank")
	unschedulable := strings.Replace(string(list), `"spec":{}`,
		`"spec":{"taints":[{"key":"node-role.kubernetes.io/control-plane","effect":"NoSchedule"}]}`, 1)
	topology, err = placement.Parse([]byte(unschedulable), placement.ParseOptions{})
	require.NoError(t, err)
	assert.Len(t, topology.Nodes(), 3)
}

// FuzzParse checks that Parse returns a usable topology or an error for any input.
func FuzzParse(f *testing.F) {
	f.Add([]byte("SwitchName=leaf Nodes=n[1-3,7]x[01-02]"))
	f.Add(nodeList(`"topology.kubernetes.io/zone":"a"`, `"topology.kubernetes.io/zone":"b"`))
	f.Add([]byte(`{"version":1,"levels":[{"name":"a","gb_per_s":1},{"name":"b","gb_per_s":1}],"nodes":[{"name":"n","slots":1}]}`))
	f.Fuzz(func(t *testing.T, text []byte) {
		topology, err := placement.Parse(text, placement.ParseOptions{Slots: 1})
		if err == nil {
			_, err = placement.Best(topology, nil, &placement.Job{Ranks: 1})
			assert.Equal(t, err == nil, len(topology.Nodes()) > 0 && anySlots(topology))
		}
	})
}

func anySlots(t *placement.Topology) bool {
	for _, n := range t.Nodes() {
		if n.Slots > 0 {
			return true
		}
	}
	return false
}
