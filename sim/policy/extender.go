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

var extender = Row{Name: "extender", About: "a scheduler in another process places pods, over the protocol that kube-scheduler has for its extenders",
	Source: "Kubernetes, KubeSchedulerConfiguration.extenders",
	Options: []Option{{"url", "http://localhost:8888", "where it answers"}, {"filter", "filter", "path that says which nodes will do; empty: none does"},
		{"prioritize", "prioritize", "path that gives them scores; empty: none does"}, {"names", "false", "true: it knows the nodes, and wants names only"}},
	Make: func(s *Setup) sim.Scheduler {
		names, err := strconv.ParseBool(s.Text("names"))
		if err != nil {
			s.wrong("names", "true or false")
		}
		x := &foreign{url: strings.TrimRight(s.Text("url"), "/"), filter: s.Text("filter"), prioritize: s.Text("prioritize"), names: names,
			client: &http.Client{Timeout: 30 * time.Second}}
		return &foreignPolicy{&Policy{Placement: Placement{Name: "the extender's", Find: x.find}}, x}
	}}

// foreignPolicy is a Policy that ends when the other process fails.
type foreignPolicy struct {
	*Policy
	x *foreign
}

// Err implements [sim.Failer].
func (p *foreignPolicy) Err() error { return p.x.err }

// foreign is the other process.
type foreign struct {
	url, filter, prioritize string
	names                   bool
	client                  *http.Client
	err                     error
}

// The protocol's objects, as far as schedulers look at them. Keys without tags are those of Kubernetes' own structs, which have none.
type (
	metadata struct {
		Name   string            `json:"name"`
		Space  string            `json:"namespace,omitempty"`
		UID    string            `json:"uid,omitempty"`
		Labels map[string]string `json:"labels,omitempty"`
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
	question struct {
		Pod       *podObject
		Nodes     *nodeObjects
		NodeNames *[]string
	}
	verdict struct {
		Nodes     *nodeObjects
		NodeNames *[]string
		Error     string
	}
	score struct {
		Host  string
		Score int64
	}
)

// gpuResource is what clusters call GPUs.
const gpuResource = "nvidia.com/gpu"

// find asks for each rank's node. Of equal scores the first node wins.
func (x *foreign) find(v *sim.View, room *sim.Room, c Claim) []sim.GPU {
	on := make([]sim.GPU, 0, c.GPUs)
	for rank := range c.GPUs {
		node, err := x.pick(v, room, c, rank)
		if err != nil {
			x.err = fmt.Errorf("the extender at %s: %w", x.url, err)
		}
		if node < 0 {
			room.Give(on)
			return nil
		}
		on = room.Pick(on, node, 1)
	}
	return on
}

// podOf is a rank as Kubernetes would describe it.
func podOf(c Claim, rank int) *podObject {
	pod := &podObject{Metadata: metadata{Name: fmt.Sprintf("job%d-%d", c.ID, rank), Space: "default", UID: fmt.Sprintf("%d.%d", c.ID, rank),
		Labels: map[string]string{"job-name": fmt.Sprintf("job%d", c.ID), "ranks": strconv.Itoa(c.GPUs)}}}
	one := container{Name: "rank"}
	one.Resources.Requests = resources{gpuResource: "1"}
	one.Resources.Limits = one.Resources.Requests
	pod.Spec.Containers = []container{one}
	return pod
}

// nodeOf is a machine with so many free GPUs.
func nodeOf(machine sim.Node, free int) (o nodeObject) {
	o.Metadata = metadata{Name: machine.Name, Labels: map[string]string{"kubernetes.io/hostname": machine.Name, "place": strings.ReplaceAll(machine.Place, "/", ".")}}
	o.Status.Capacity, o.Status.Allocatable = resources{gpuResource: strconv.Itoa(machine.GPUs)}, resources{gpuResource: strconv.Itoa(free)}
	return o
}

// pick asks for a rank's node; -1: there is none.
func (x *foreign) pick(v *sim.View, room *sim.Room, c Claim, rank int) (node int, err error) {
	var names []string
	nodes := nodeObjects{}
	for n, machine := range v.Cluster().Nodes {
		if room.On(n) == 0 || x.err != nil {
			continue
		}
		names = append(names, machine.Name)
		nodes.Items = append(nodes.Items, nodeOf(machine, room.On(n)))
	}
	if len(names) == 0 {
		return -1, nil
	}
	ask := question{Pod: podOf(c, rank), Nodes: &nodes}
	if x.names {
		ask.Nodes, ask.NodeNames = nil, &names
	}
	if x.filter != "" {
		var answer verdict
		if err := x.post(x.filter, ask, &answer); err != nil {
			return -1, err
		}
		if answer.Error != "" {
			return -1, errors.New(answer.Error)
		}
		names = answer.names()
		ask.Nodes.keep(names)
		if ask.NodeNames != nil {
			ask.NodeNames = &names
		}
	}
	if len(names) == 0 {
		return -1, nil
	}
	best := names[0]
	if x.prioritize != "" {
		var scores []score
		if err := x.post(x.prioritize, ask, &scores); err != nil {
			return -1, err
		}
		most := int64(-1)
		for _, s := range scores {
			if s.Score > most && slices.Contains(names, s.Host) {
				best, most = s.Host, s.Score
			}
		}
	}
	node = slices.IndexFunc(v.Cluster().Nodes, func(n sim.Node) bool { return n.Name == best })
	if node < 0 || room.On(node) == 0 {
		return -1, fmt.Errorf("it wants pod %s on node %q, which was not offered", ask.Pod.Metadata.Name, best)
	}
	return node, nil
}

// names are the nodes that passed.
func (a *verdict) names() (names []string) {
	if a.NodeNames != nil {
		return *a.NodeNames
	}
	if a.Nodes != nil {
		for _, n := range a.Nodes.Items {
			names = append(names, n.Metadata.Name)
		}
	}
	return names
}

func (o *nodeObjects) keep(names []string) {
	if o != nil {
		o.Items = slices.DeleteFunc(o.Items, func(n nodeObject) bool { return !slices.Contains(names, n.Metadata.Name) })
	}
}

func (x *foreign) post(path string, ask, answer any) error {
	body, err := json.Marshal(ask)
	if err != nil {
		return err
	}
	r, err := x.client.Post(x.url+"/"+path, "application/json", bytes.NewReader(body))
	if err != nil {
		return err
	}
	defer r.Body.Close()
	if r.StatusCode != http.StatusOK {
		return fmt.Errorf("%s answers %s", path, r.Status)
	}
	return json.NewDecoder(r.Body).Decode(answer)
}
