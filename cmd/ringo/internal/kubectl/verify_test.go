//go:build unix

package kubectl_test

import (
	"cmp"
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A verifyTest is a call of Verify for a submission that is confined to one rack.
type verifyTest struct {
	name     string
	manifest string // by default a Job that fills rack a
	target   string // by default the default scheduler
	replies  replies
	wantErr  string
	// wantUnchecked lists what the log reports as not checked.
	wantUnchecked []string
}

// runVerifyTests runs each test on a new cluster, whose replies are those of the test or else common.
func runVerifyTests(t *testing.T, common replies, tests []verifyTest) {
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			c := newCluster(t)
			c.answer(common)
			c.answer(test.replies)
			s := inOneRack(t, cmp.Or(test.manifest, job(4)))
			s.Target = cmp.Or(test.target, s.Target)

			requireError(t, c.Verify(t.Context(), s), test.wantErr)
			assert.Empty(t, c.changes())

			var wantLog strings.Builder
			for _, check := range test.wantUnchecked {
				fmt.Fprintln(&wantLog, "not checked:", check)
			}
			if test.wantErr == "" {
				fmt.Fprintf(&wantLog, "verified: the API server accepts %s train\n", s.Manifest.Kind)
			}
			assert.Equal(t, wantLog.String(), c.log.String())
		})
	}
}

func TestVerifyScheduler(t *testing.T) {
	const volcanoQueue = "get queues.scheduling.volcano.sh team"
	installed := replies{"api-versions": prints("scheduling.volcano.sh/v1beta1\n")}

	runVerifyTests(t, installed, []verifyTest{
		{name: "default", manifest: job(4, `"schedulerName": "default-scheduler"`)},
		{
			name:          "custom",
			manifest:      job(4, `"schedulerName": "mine"`),
			wantUnchecked: []string{"whether the scheduler mine is running"},
		},
		{
			name:    "only similar API groups",
			target:  "volcano",
			replies: replies{"api-versions": prints("not.scheduling.volcano.sh/v1\nscheduling.volcano.sh.example/v1\n")},
			wantErr: "Volcano is not installed",
		},
		{name: "API groups unavailable", target: "volcano", replies: replies{"api-versions": unavailable}, wantErr: "connection refused"},
		{name: "open queue", target: "volcano", replies: replies{volcanoQueue: prints(`{"status": {"state": "Open"}}`)}},
		{
			name:    "closed queue",
			target:  "volcano",
			replies: replies{volcanoQueue: prints(`{"status": {"state": "Closed"}}`)},
			wantErr: `queue team has state "Closed", want Open`,
		},
		{name: "missing queue", target: "volcano", replies: replies{volcanoQueue: notFound}, wantErr: "NotFound"},
		{name: "malformed queue", target: "volcano", replies: replies{volcanoQueue: prints("<html>")}, wantErr: "parse kubectl output"},
		{
			name:          "forbidden queue",
			target:        "volcano",
			replies:       replies{volcanoQueue: forbidden},
			wantUnchecked: []string{"queue team (permission denied)"},
		},
	})
}

func TestVerifyKueue(t *testing.T) {
	const (
		localQueue   = "get localqueues.kueue.x-k8s.io team"
		clusterQueue = "get clusterqueues.kueue.x-k8s.io shared"
		flavor       = "get resourceflavors.kueue.x-k8s.io gpu"
		topology     = "get topologies.kueue.x-k8s.io racks"
	)
	// Only the second flavor has a topology.
	installed := replies{
		"api-versions": prints("kueue.x-k8s.io/v1beta2\n"),
		localQueue:     prints(withCondition("Active", "True", "")),
		clusterQueue:   prints(`{"spec": {"resourceGroups": [{"flavors": [{"name": "cpu"}, {"name": "gpu"}]}]}}`),
		flavor:         prints(`{"spec": {"topologyName": "racks"}}`),
		topology:       prints(`{"spec": {"levels": [{"nodeLabel": "block"}, {"nodeLabel": "rack"}]}}`),

		"get resourceflavors.kueue.x-k8s.io cpu": prints("{}"),
	}

	runVerifyTests(t, installed, []verifyTest{
		{name: "ready", target: "kueue", wantUnchecked: []string{"the quota and the flavors' node labels of ClusterQueue shared"}},
		{
			name:    "inactive queue",
			target:  "kueue",
			replies: replies{localQueue: prints(withCondition("Active", "False", "stopped"))},
			wantErr: `LocalQueue team is not active ("stopped")`,
		},
		{
			name:    "topology lacks the level",
			target:  "kueue",
			replies: replies{topology: prints(`{"spec": {"levels": [{"nodeLabel": "block"}]}}`)},
			wantErr: `no ResourceFlavor of ClusterQueue shared has a Topology with the levels ["rack"]`,
		},
		{name: "missing ClusterQueue", target: "kueue", replies: replies{clusterQueue: notFound}, wantErr: "NotFound"},
		{name: "missing flavor", target: "kueue", replies: replies{flavor: notFound}, wantErr: "NotFound"},
		{
			name:          "forbidden topology",
			target:        "kueue",
			replies:       replies{topology: forbidden},
			wantUnchecked: []string{"Kueue's topology (permission denied)"},
		},
	})

	t.Run("a topology is required even without levels", func(t *testing.T) {
		c := newCluster(t)
		c.answer(installed)
		c.answer(replies{flavor: prints("{}")})
		s := inOneRack(t, job(4))
		s.Labels = nil
		s.Target = "kueue"
		assert.ErrorContains(t, c.Verify(t.Context(), s), "no ResourceFlavor")
	})
}

func TestVerifyObjects(t *testing.T) {
	runVerifyTests(t, nil, []verifyTest{
		{name: "accepted", manifest: job(4) + other("Service", "train", "")},
		{name: "no racks", replies: replies{"get nodes": list(node("x1", "", 8))}, wantErr: "no node has the label rack"},
		{name: "nodes unavailable", replies: replies{"get nodes": unavailable}, wantErr: "connection refused"},
		{name: "workload rejected", replies: replies{"create *Job": fails("invalid Job")}, wantErr: "invalid Job"},
		{
			name:     "other object rejected",
			manifest: job(4) + other("Service", "train", ""),
			replies:  replies{"apply": fails("invalid Service")},
			wantErr:  "invalid Service",
		},
		{name: "YAML without a JSON form", manifest: job(4) + other("Service", "train", "x: .inf"), wantErr: "unsupported value"},
	})
}

func TestVerifyDroppedFields(t *testing.T) {
	const prefix = "the API server dropped PodGroup.spec"
	for _, test := range []struct {
		name      string
		sent, got string // the spec
		want      string
	}{
		{name: "defaults added", sent: `{"a": 1}`, got: `{"a": 1, "b": 2}`},
		{name: "empty values omitted", sent: `{"a": 0, "b": "", "c": false, "d": null, "e": {"f": 0}, "g": []}`, got: `{}`},
		{name: "two fields", sent: `{"a": 1, "b": {"c": "x"}}`, got: `{"b": {}}`, want: prefix + ".a\n" + prefix + ".b.c"},
		{name: "whole object", sent: `{"a": {"b": 1, "c": 2}}`, got: `{}`, want: prefix + ".a"},
		{name: "whole list", sent: `{"a": [1, 2]}`, got: `{}`, want: prefix + ".a"},
		{name: "in a list", sent: `{"a": [{"b": 1}, {"c": 2}]}`, got: `{"a": [{"b": 1}, {}]}`, want: prefix + ".a[1].c"},
		{name: "element inserted", sent: `{"a": [{"b": 1}]}`, got: `{"a": [{"c": 2}, {"b": 1}]}`},
		{
			name: "gang",
			sent: `{"schedulingGroup": "x"}`,
			got:  `{}`,
			want: prefix + ".schedulingGroup, which disables gang scheduling; start kube-apiserver and kube-scheduler " +
				"with --feature-gates=GenericWorkload=true,TopologyAwareWorkloadScheduling=true",
		},
		{
			name: "topology",
			sent: `{"schedulingConstraints": "x"}`,
			got:  `{}`,
			want: prefix + ".schedulingConstraints, which disables topology constraints; start kube-apiserver and " +
				"kube-scheduler with --feature-gates=TopologyAwareWorkloadScheduling=true",
		},
	} {
		t.Run(test.name, func(t *testing.T) {
			var spec any
			require.NoError(t, json.Unmarshal([]byte(test.sent), &spec))
			s := inOneRack(t, job(4))
			s.Manifest.Add("v1", "PodGroup").At("spec").Set(spec)
			c := newCluster(t)
			c.answer(replies{"create *PodGroup": prints(`{"spec": ` + test.got + `}`)})

			err := c.Verify(t.Context(), s)
			if test.want == "" {
				assert.NoError(t, err)
			} else {
				assert.EqualError(t, err, test.want)
			}
		})
	}
}
