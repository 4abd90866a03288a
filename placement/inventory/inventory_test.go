package inventory

import (
	"encoding/json"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/resave"
	"github.com/ringo-ccl/ringo/placement"
)

// summary parses texts and selects nodes. It lists them as LOCATION/NAME:SLOTS, without the number of
// slots if that is 1, or returns the text of the error.
func summary(opts Options, d Demand, texts ...string) string {
	var files []File
	for _, text := range texts {
		files = append(files, File{"file", []byte(text)})
	}

	c, err := Parse(opts, files...)
	if err != nil {
		return err.Error()
	}
	s, err := c.Select(d)
	if err != nil {
		return err.Error()
	}

	var words []string
	for _, n := range s.Topology.Nodes() {
		word := path.Join(n.Location, n.Name)
		if n.Slots != 1 {
			word += fmt.Sprintf(":%d", n.Slots)
		}
		words = append(words, word)
	}
	if s.Fabric != "" {
		words = append(words, "fabric="+s.Fabric)
	}
	return strings.Join(words, " ")
}

const (
	twoLeaves    = "SwitchName=a Nodes=n1\nSwitchName=b Nodes=n2\n"
	threeBlocks  = "BlockName=a Nodes=n1\nBlockName=b Nodes=n2\nBlockName=c Nodes=n3\n"
	topologyYAML = `---
- topology: nvl
  block:
    block_sizes: [2]
    blocks: [{block: x, nodes: "n[1-2]"}, {block: empty}]
- topology: ib
  cluster_default: true
  tree:
    switches: [{switch: top, children: "l[1-2]"}, {switch: l1, nodes: n1}, {switch: l2, nodes: n2}]
- {topology: plain, flat: true}
- {topology: loop, ring: {rings: []}}
`
	slurmConf = `ClusterName=test
NodeName=DEFAULT Sockets=2 CoresPerSocket=4 RealMemory=2048
NodeName=n1 Gres=gpu:a100:4(S:0,1),nic:2 Feature=fast
NodeName=n2
NodeName=n3 Gres=gpu:2 State=DRAIN
NodeSet=quick Feature=fast
PartitionName=cpu Nodes=n2 Default=YES
PartitionName=gpu Nodes=quick Topology=nvl
`
	native = `{"levels": [{"name": "node", "gb_per_s": 2}, {"name": "cluster", "gb_per_s": 1}],
  "nodes": [{"name": "n", "slots": 1}]}`
	nodeList = `kind: List
items:
- metadata: {name: a, labels: {pool: x, gen: "3"}}
  spec: {taints: [{key: sku, value: gpu, effect: NoSchedule}]}
  status: &gpu {allocatable: {cpu: 7910m, memory: 64Gi, nvidia.com/gpu: 8, pods: 6}}
- metadata: {name: b, labels: {pool: z, gen: "5"}}
  spec: {taints: [{key: nvidia.com/gpu, effect: NoSchedule}, {key: spot, effect: PreferNoSchedule}]}
  status: *gpu
- {metadata: {name: cordoned}, spec: {unschedulable: true}, status: *gpu}
- {metadata: {name: lost}, status: {<<: *gpu, conditions: [{type: Ready, status: Unknown}]}}
- {metadata: {name: cpu}, status: {allocatable: {cpu: 4}}}
- {kind: Pod, spec: &pod {nodeName: b, containers: [{resources: {limits: {nvidia.com/gpu: 3}}}]}}
- {kind: Pod, spec: *pod, status: {phase: Succeeded}}
`
)

var slurmTopologies = []struct{ text, want string }{
	// A root that contains all nodes is omitted. Without one, the leaves are separate fabrics.
	{twoLeaves + "switchname=top switches=a,b LinkSpeed=9 # root", "a/n1 b/n2"},
	{twoLeaves, "a/n1 b/n2 fabric=rack"},

	// Two roots share leaves; the larger one keeps them.
	{twoLeaves + "SwitchName=s Switches=a,b\nSwitchName=t Switches=b,a", "a/n1 b/n2"},
	{twoLeaves + "SwitchName=s Switches=a\nSwitchName=t Switches=a,b", "a/n1 b/n2"},

	// A leaf stands in for the levels at which it has no switch above it.
	{twoLeaves + "SwitchName=s Switches=a,b\nSwitchName=c Nodes=n3", "s/a/n1 s/b/n2 c/c/n3 fabric=block"},
	{twoLeaves + "SwitchName=s Switches=a\nSwitchName=t Switches=s,b", "s/a/n1 b/b/n2"},

	// scontrol repeats the nodes of the leaves, and a node on two leaves stays on the first.
	{twoLeaves + "SwitchName=s Level=1 Nodes=n[1-2] Switches=a,b", "a/n1 b/n2"},
	{"SwitchName=a Nodes=n[1-2]\nSwitchName=b Nodes=n[2-3]", "a/n1 a/n2 b/n3 fabric=rack"},

	// Details of the syntax.
	{"# x\r\nSwitchName=a:1 \\\r\n Nodes=\"n[08-09]\"\r\nSwitchName=empty\r\n", "a_3a1/n08 a_3a1/n09"},
	{twoLeaves + "TopologyParam = TopoOptional", "a/n1 b/n2"},
	{"SwitchName= a Switches= Nodes = n1", "a/n1"},

	// A larger block is named after its first base block.
	{threeBlocks + "BlockSizes=1", "a/n1 b/n2 c/n3"},
	{threeBlocks + "BlockSizes=1,2,8", "a/a/n1 a/b/n2 c/c/n3"},
	{threeBlocks, "a/a/n1 a/b/n2 c/c/n3"},

	{topologyYAML, "l1/n1 l2/n2"},
	{threeBlocks + "DownNodes=n3 State=DRAIN Reason=\"bad fan\" # CPUTot=8", "a/n1 b/n2"},

	// A node's Topology parameter moves it, and creates the missing switches.
	{threeBlocks + "NodeName=n1,d Topology=other:a,default:b", "b/n1 b/d"},
	{"SwitchName=top\nNodeName=d1 Topology=default:top:a\nNodeName=d2 Topology=default:top:b", "a/d1 b/d2"},
}

func TestSlurmTopology(t *testing.T) {
	for _, c := range slurmTopologies {
		assert.Equal(t, c.want, summary(Options{}, Demand{}, c.text), c.text)
	}
}

func TestInvalidInput(t *testing.T) {
	for text, want := range map[string]string{
		"":                       "unknown format",
		"Nodes=n1":               "want SwitchName or BlockName",
		"SwitchName=a Nodes=n[1": `invalid entry "n[1"`,
		"NodeName=" + strings.Repeat("n", 300) + "[0-999][0-999]": "32 MiB of names",
		"NodeName=n[0-999][0-999]":                                "more than 262144 nodes",
		`{"version": 1, "nodes": [{"nic": 4}]}`:                   `unknown field "nic"`,
		native + "\n---\n" + native:                               "a second topology",
		"SwitchName=a Nodes=n[1-9999999999]":                      "invalid range",
		"SwitchName=a Nodes=n1, n2":                               `unexpected "n2"`,
		"SwitchName=a Switches=a":                                 "cycle",
		"SwitchName=a Switches=b":                                 "undefined child b",
		"SwitchName=a Switches=b Nodes=n":                         "both nodes and child switches",
		twoLeaves + "NodeName=d Topology=default:c":               "names no block or leaf switch",
		"SwitchName=a Nodes=feature{x}":                           "host list functions",
		"NodeName=a\nNodeName=a":                                  "node a is defined twice",
		"NodeName=a AllocTRES=cpu=x":                              "invalid item cpu=x",
		"NodeName=a CPUs=many":                                    "cpus=many",
		twoLeaves + "SwitchName=c Node=n3":                        "file: line 3: unknown parameter node",
		twoLeaves + twoLeaves:                                     "a is defined twice",
		twoLeaves + threeBlocks:                                   "both switches and blocks",
		threeBlocks + "BlockSizes=2,6":                            "power of two",
		"- {topology: t, tree: {swtchz: []}}":                     `unknown field "swtchz"`,
		`{"kind": "List", "items": []}`:                           "kubectl get nodes",
	} {
		assert.Contains(t, summary(Options{}, Demand{}, text), want)
	}
}

func TestNativeVersionIsOptional(t *testing.T) {
	const (
		levels = `"levels": [{"name": "node", "gb_per_s": 1}, {"name": "cluster", "gb_per_s": 1}]`
		nodes  = `"nodes": [{"name": "a", "slots": 2}, {"name": "b", "slots": 4}]`
	)
	parse := func(keys ...string) string {
		return summary(Options{}, Demand{}, "{"+strings.Join(keys, ", ")+"}")
	}

	assert.Equal(t, "a:2 b:4", parse(levels, nodes))
	assert.Equal(t, "a:2 b:4", parse(`"version": 1`, levels, nodes))
	assert.Contains(t, parse(`"version": 2`, levels, nodes), "upgrade Ringo")
	assert.Contains(t, parse(nodes), "topology has 0 levels")

	// The first is a cluster description of the simulator.
	assert.Contains(t, parse(levels, `"nodes": [{"name": "a", "gpus": 2}]`), "unknown format")
	assert.Contains(t, parse(levels, `"nodes": 2`), "unknown format")
}

func TestSlurmNodes(t *testing.T) {
	cpu := Demand{Resources: Resources{CPU: 1}}
	gpu := Demand{Resources: Resources{"nvidia.com/gpu": 1}}

	// In slurmConf, each node has 8 CPUs, n1 has 4 GPUs, and n3 is drained.
	assert.Equal(t, "l1/n1:4", summary(Options{}, gpu, topologyYAML, slurmConf))
	assert.Equal(t, "l2/n2:8", summary(Options{DefaultPartition: true}, cpu, topologyYAML, slurmConf))
	assert.Equal(t, "x/n1:8", summary(Options{Partition: "gpu"}, cpu, slurmConf, topologyYAML))
	assert.Equal(t, "n1:8 n2:8", summary(Options{Topology: "plain"}, cpu, topologyYAML, slurmConf))
	assert.Contains(t, summary(Options{Topology: "loop"}, cpu, topologyYAML), "not of type tree, block or flat")
	assert.Contains(t, summary(Options{Topology: "x"}, cpu, topologyYAML), "unknown topology x")

	const scontrol = "NodeName=n1 Arch=x86_64\n   CPUAlloc=0 CPUTot=4\n   Gres=gpu:2\n   OS=Linux #1 SMP\n   Partitions=p,q\n\n" +
		"NodeName=n2\n   CPUAlloc=0 CPUTot=4\n   Gres=gpu:2\n   State=IDLE+DRAIN\n   Partitions=q\n"
	assert.Equal(t, "n1:2", summary(Options{Partition: "q"}, gpu, scontrol))
	assert.Equal(t, `unknown partition "x"; available: p, q`, summary(Options{Partition: "q,x"}, gpu, scontrol))

	const partitions = "PartitionName=q\n   AllocNodes=ALL Default=YES\n   Nodes=n2\n   State=UP TotalCPUs=8\n"
	assert.Equal(t, "b/n2", summary(Options{DefaultPartition: true}, gpu, twoLeaves, partitions))

	oneLine := strings.ReplaceAll(scontrol, "\n   ", " ")
	assert.Equal(t, "n1:2", summary(Options{Partition: "q"}, gpu, oneLine))

	included := filepath.Join(t.TempDir(), "nodes.conf")
	require.NoError(t, os.WriteFile(included, []byte(slurmConf), 0o600))
	assert.Equal(t, "n1:4", summary(Options{}, gpu, "Include "+included))
}

func TestPodDemand(t *testing.T) {
	const (
		gpu      = "containers: [{resources: {limits: {nvidia.com/gpu: 2}}}]\n"
		anywhere = gpu + "tolerations: [{operator: Exists}]\n"
		affinity = anywhere + "affinity: {nodeAffinity: {requiredDuringSchedulingIgnoredDuringExecution: {nodeSelectorTerms: [%s]}}}"
		twoCPUs  = "resources: {requests: {cpu: 2}, limits: {cpu: 9}}"
	)

	// Of the usable nodes, a and b have 8 GPUs, 7.91 CPUs, 64 GiB and room for 6 pods. The taint of a
	// needs an explicit toleration, whereas requesting a GPU tolerates that of b.
	cases := []struct{ spec, want string }{
		{gpu, "b:4"},
		{anywhere, "a:4 b:4"},
		{gpu + "tolerations: [{key: sku, value: gpu}]", "a:4 b:4"},
		{gpu + "tolerations: [{key: sku, value: other}, {key: sku, operator: Exists, effect: NoExecute}]", "b:4"},
		{anywhere + "nodeSelector: {pool: x}", "a:4"},
		{fmt.Sprintf(affinity, "{matchExpressions: [{key: gen, operator: Gt, values: ['4']}]}"), "b:4"},
		{fmt.Sprintf(affinity, "{}, {matchFields: [{key: metadata.name, operator: NotIn, values: [b]}]}"), "a:4"},
		{gpu + "overhead: {memory: 25e9}", "b:2"},
		{gpu + twoCPUs, "b:3"},
		{gpu + "initContainers: [{" + twoCPUs + "}, {" + twoCPUs + "}]", "b:3"},
		{gpu + "initContainers: [{restartPolicy: Always, " + twoCPUs + "}, {" + twoCPUs + "}]", "b"},
		{"containers: [{resources: {limits: {nvidia.com/gpu: 1}}}]", "b:6"},
		{"containers: [{ports: [{hostPort: 80}], " + twoCPUs + "}]", "cpu"},
		{"hostNetwork: yes\ncontainers: [{ports: [{containerPort: 80}], " + twoCPUs + "}]", "cpu"},
		{gpu + "overhead: {example.com/nic: 1}", "no node can run the job: cordoned (1), insufficient example.com/nic (2), " +
			"not ready (1), untolerated taint sku=gpu:NoSchedule (1)"},
	}

	for _, c := range cases {
		docs, err := toJSON([]byte(c.spec))
		require.NoError(t, err)
		var p Pod
		require.NoError(t, json.Unmarshal(docs[0], &p.Spec))

		demand := p.WithResourceTolerations().Demand()
		assert.Equal(t, c.want, summary(Options{}, demand, nodeList), c.spec)
	}
}

func TestFreeSlots(t *testing.T) {
	c, err := Parse(Options{}, File{Text: []byte(nodeList)})
	require.NoError(t, err)
	s, err := c.Select(Demand{Ranks: 2, Resources: Resources{GPU: 2}})
	require.NoError(t, err)

	// The running pod takes 3 of the 8 GPUs of b, which leaves room for two units of two ranks.
	assert.Equal(t, []int{8, 4}, s.Free)
}

func TestPartialLabels(t *testing.T) {
	const list = `cluster:
- metadata: {name: a, labels: &zone {topology.kubernetes.io/zone: z}}
- metadata: {name: b, labels: {<<: *zone, fabric.topograph.run/tier-1: s}}
- metadata: {name: c, labels: &rack {<<: *zone, fabric.topograph.run/tier-0: r, row: "7"}}
- metadata: {name: d, labels: *rack}`
	assert.Equal(t, "none-none-a/none-a/a s/none-b/b none-r/r/c none-r/r/d", summary(Options{}, Demand{}, list))

	custom := func(label string) string {
		return summary(Options{Levels: []placement.Level{{Name: "row", Label: label}}}, Demand{}, list)
	}
	assert.Equal(t, "none-a/a none-b/b 7/c 7/d", custom("row"))
	assert.Contains(t, custom("rwo"), "no node has the label rwo")
}

// FuzzParse checks that any input gives a topology or an error.
func FuzzParse(f *testing.F) {
	for _, c := range slurmTopologies {
		f.Add(c.text)
	}
	f.Add(slurmConf)
	f.Add(nodeList)
	f.Add(`{"version":1,"levels":[{"name":"node","gb_per_s":1},{"name":"b","gb_per_s":1}],"nodes":[{"name":"n","slots":1}]}`)
	f.Fuzz(func(t *testing.T, text string) {
		assert.NotEmpty(t, summary(Options{DefaultPartition: true}, Demand{Resources: Resources{CPU: 1}}, text))
	})
}

func TestSavedDifferently(t *testing.T) {
	const scontrol = "NodeName=n1 Arch=x86_64\n   CPUAlloc=0 CPUTot=4\n   State=IDLE\n\nNodeName=n2\n   CPUTot=4\n   State=DOWN\n"
	for _, clean := range []string{threeBlocks, topologyYAML, slurmConf, nodeList, native, scontrol} {
		resave.Check(t, clean, func(text []byte) (*Cluster, error) { return Parse(Options{}, File{Text: text}) })
	}
}

func TestSlurmKeywordsIgnoreCase(t *testing.T) {
	const conf = "NodeName=n[1-3]\nNodeSet=every Nodes=All\nPartitionName=one Nodes=n1 Default=true\n" +
		"PartitionName=p Nodes=all\nPartitionName=q Nodes=every"
	assert.Equal(t, "n1", summary(Options{DefaultPartition: true}, Demand{}, conf))
	assert.Equal(t, "n1 n2 n3", summary(Options{Partition: "p"}, Demand{}, conf))
	assert.Equal(t, "n1 n2 n3", summary(Options{Partition: "q"}, Demand{}, conf))
}

func TestBlockSize(t *testing.T) {
	for text, want := range map[string]int{
		threeBlocks + "BlockSizes=16,32":                    16,
		"BlockName=a BlockIndex=0 Nodes=n[1-9] BlockSize=8": 8,
		threeBlocks: 0,
	} {
		c, err := Parse(Options{}, File{Text: []byte(text)})
		require.NoError(t, err)
		assert.Equal(t, want, c.BlockSize, text)
	}
}
