package policy

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ringo-ccl/ringo/sim"
)

var extender = Definition{
	Name:        "extender",
	Description: "delegates placement to an HTTP server that implements the kube-scheduler extender protocol",
	Source:      "Kubernetes, KubeSchedulerConfiguration.extenders",
	Options: []Option{
		{"url", "http://localhost:8888", "base URL of the extender"},
		{"filter", "filter", "path of the filter endpoint; empty disables filtering"},
		{"prioritize", "prioritize", "path of the scoring endpoint; empty disables scoring"},
		{"names", "false", "send node names instead of node objects (nodeCacheCapable)"},
	},
	New: newExtender,
}

// extenderTimeout limits each request, in real time.
const extenderTimeout = 30 * time.Second

func newExtender(s *Setup) sim.Scheduler {
	namesOnly, err := strconv.ParseBool(s.Text("names"))
	if err != nil {
		s.invalid("names", "true or false")
	}

	ec := &extenderClient{
		url:            strings.TrimRight(s.Text("url"), "/"),
		filterPath:     s.Text("filter"),
		prioritizePath: s.Text("prioritize"),
		namesOnly:      namesOnly,
		client:         &http.Client{Timeout: extenderTimeout},
	}
	p := &Policy{Placement: Placement{Name: "extender", Find: ec.find}}
	return &extenderPolicy{Policy: p.parking(steadyOrder{}), client: ec}
}

// extenderPolicy is a Policy that aborts the simulation if the extender fails.
type extenderPolicy struct {
	*Policy
	client *extenderClient
}

// Err implements [sim.Failer].
func (p *extenderPolicy) Err() error { return p.client.err }

// These types are a subset of the extender protocol. Untagged fields are also untagged in
// Kubernetes.
type (
	metadata struct {
		Name      string            `json:"name"`
		Namespace string            `json:"namespace,omitempty"`
		UID       string            `json:"uid,omitempty"`
		Labels    map[string]string `json:"labels,omitempty"`
	}
	resources map[string]string
	container struct {
		Name      string `json:"name"`
		Resources struct {
			Requests resources `json:"requests"`
			Limits   resources `json:"limits"`
		} `json:"resources"`
	}
	podObject struct {
		Metadata metadata `json:"metadata"`
		Spec     struct {
			Containers []container `json:"containers"`
		} `json:"spec"`
	}
	nodeObject struct {
		Metadata metadata `json:"metadata"`
		Status   struct {
			Capacity    resources `json:"capacity"`
			Allocatable resources `json:"allocatable"`
		} `json:"status"`
	}
	nodeObjects struct {
		Items []nodeObject `json:"items"`
	}
	extenderArgs struct {
		Pod       *podObject
		Nodes     *nodeObjects
		NodeNames *[]string
	}
	filterResult struct {
		Nodes     *nodeObjects
		NodeNames *[]string
		Error     string
	}
	hostPriority struct {
		Host  string
		Score int64
	}
)

// gpuResource is the Kubernetes resource name for GPUs.
const gpuResource = "nvidia.com/gpu"

// podOf returns the pod for one rank of c.
func podOf(c Claim, rank int) *podObject {
	pod := &podObject{
		Metadata: metadata{
			Name:      fmt.Sprintf("job%d-%d", c.ID, rank),
			Namespace: "default",
			UID:       fmt.Sprintf("%d.%d", c.ID, rank),
			Labels: map[string]string{
				"job-name": fmt.Sprintf("job%d", c.ID),
				"ranks":    strconv.Itoa(c.GPUs),
			},
		},
	}

	requests := resources{gpuResource: "1"}
	if c.CPUs > 0 {
		milliCPUs := c.CPUs * 1e3
		requests["cpu"] = fmt.Sprintf("%.0fm", milliCPUs)
	}
	if c.MemoryGB > 0 {
		memoryBytes := c.MemoryGB * (1 << 30)
		requests["memory"] = fmt.Sprintf("%.0f", memoryBytes)
	}

	rankContainer := container{Name: "rank"}
	rankContainer.Resources.Requests = requests
	rankContainer.Resources.Limits = requests
	pod.Spec.Containers = []container{rankContainer}
	return pod
}

// nodeOf returns a node object that reports the free GPUs as allocatable.
func nodeOf(spec sim.Node, free int) nodeObject {
	node := nodeObject{
		Metadata: metadata{
			Name: spec.Name,
			Labels: map[string]string{
				"kubernetes.io/hostname": spec.Name,
				"location":               strings.ReplaceAll(spec.Location, "/", "."), // label values cannot contain slashes
			},
		},
	}
	node.Status.Capacity = resources{gpuResource: strconv.Itoa(spec.GPUs)}
	node.Status.Allocatable = resources{gpuResource: strconv.Itoa(free)}
	return node
}

// names returns the names of the nodes.
func (o *nodeObjects) names() []string {
	var names []string
	for _, n := range o.Items {
		names = append(names, n.Metadata.Name)
	}
	return names
}

// keep removes the nodes that are not among names.
func (o *nodeObjects) keep(names []string) {
	o.Items = filter(o.Items, func(n nodeObject) bool { return slices.Contains(names, n.Metadata.Name) })
}

// extenderClient calls a scheduler extender over HTTP. Like kube-scheduler, it places one pod at a
// time: it lets the extender filter the feasible nodes and then score those that remain.
type extenderClient struct {
	url            string
	filterPath     string // empty if there is no such endpoint
	prioritizePath string // likewise
	namesOnly      bool   // send node names instead of node objects
	client         *http.Client
	// err is the first failure. A placement cannot return it, so no job fits from then on, and the
	// simulation gets it from Err after the pass.
	err error
}

// find places each rank on the node chosen by the extender.
func (ec *extenderClient) find(v *sim.View, pool *sim.Pool, c Claim) []sim.GPU {
	alloc := make([]sim.GPU, 0, c.GPUs)
	for rank := range c.GPUs {
		node, err := ec.chooseNode(v, pool, podOf(c, rank))
		if err != nil {
			ec.err = fmt.Errorf("extender %s: %w", ec.url, err)
		}
		if node == noNode {
			pool.Release(alloc)
			return nil
		}
		alloc = pool.Pick(alloc, node, 1)
	}
	return alloc
}

// chooseNode returns the node for a pod, or noNode if none is feasible or the extender has failed.
func (ec *extenderClient) chooseNode(v *sim.View, pool *sim.Pool, pod *podObject) (int, error) {
	if ec.err != nil {
		return noNode, nil
	}

	nodes := &nodeObjects{}
	for n, spec := range v.Cluster().Nodes {
		if free := pool.OnNode(n); free > 0 {
			nodes.Items = append(nodes.Items, nodeOf(spec, free))
		}
	}
	if len(nodes.Items) == 0 {
		return noNode, nil
	}

	names, err := ec.filter(pod, nodes)
	if err != nil || len(names) == 0 {
		return noNode, err
	}
	nodes.keep(names)

	best, err := ec.prioritize(pod, nodes, names)
	if err != nil {
		return noNode, err
	}

	// The filter may have returned a name that it was not offered.
	node := slices.IndexFunc(v.Cluster().Nodes, func(n sim.Node) bool { return n.Name == best })
	if node < 0 || pool.OnNode(node) == 0 {
		return noNode, fmt.Errorf("pod %s was assigned to node %q, which is not a candidate", pod.Metadata.Name, best)
	}
	return node, nil
}

// filter returns the names of the nodes that the extender accepts for pod.
func (ec *extenderClient) filter(pod *podObject, nodes *nodeObjects) ([]string, error) {
	names := nodes.names()
	if ec.filterPath == "" {
		return names, nil
	}

	var result filterResult
	if err := ec.post(ec.filterPath, ec.args(pod, nodes, names), &result); err != nil {
		return nil, err
	}
	switch {
	case result.Error != "":
		return nil, errors.New(result.Error)
	case result.NodeNames != nil:
		return *result.NodeNames, nil
	case result.Nodes != nil:
		return result.Nodes.names(), nil
	default:
		return nil, nil
	}
}

// prioritize returns the name to which the extender first gives its highest score, or the first of
// names if it scores none of them.
func (ec *extenderClient) prioritize(pod *podObject, nodes *nodeObjects, names []string) (string, error) {
	best := hostPriority{Host: names[0], Score: -1}
	if ec.prioritizePath == "" {
		return best.Host, nil
	}

	var scores []hostPriority
	if err := ec.post(ec.prioritizePath, ec.args(pod, nodes, names), &scores); err != nil {
		return "", err
	}
	for _, s := range scores {
		if s.Score > best.Score && slices.Contains(names, s.Host) {
			best = s
		}
	}
	return best.Host, nil
}

// args returns a request that lists the candidate nodes in the form that the extender expects.
func (ec *extenderClient) args(pod *podObject, nodes *nodeObjects, names []string) extenderArgs {
	if ec.namesOnly {
		return extenderArgs{Pod: pod, NodeNames: &names}
	}
	return extenderArgs{Pod: pod, Nodes: nodes}
}

// post sends args to an endpoint and decodes the response into result.
func (ec *extenderClient) post(path string, args extenderArgs, result any) error {
	body, err := json.Marshal(args)
	if err != nil {
		return err
	}

	response, err := ec.client.Post(ec.url+"/"+path, "application/json", bytes.NewReader(body))
	if err != nil {
		return err
	}
	defer response.Body.Close()

	if response.StatusCode != http.StatusOK {
		return fmt.Errorf("POST /%s: %s", path, response.Status)
	}
	return json.NewDecoder(response.Body).Decode(result)
}
