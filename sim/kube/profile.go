package kube

import (
	"cmp"
	"context"
	"fmt"
	"hash/fnv"
	"io"
	"math/rand/v2"
	"slices"
	"strings"

	v1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"
	configv1 "k8s.io/kube-scheduler/config/v1"
	fwk "k8s.io/kube-scheduler/framework"
	"k8s.io/kubernetes/pkg/scheduler/apis/config"
	"k8s.io/kubernetes/pkg/scheduler/apis/config/scheme"
	frameworkruntime "k8s.io/kubernetes/pkg/scheduler/framework/runtime"

	"github.com/ringo-ccl/ringo/sim/remote"
)

// scoreBase is the number of distinct plugin scores (0 to 100). Two tie-breaker plugins supply the
// two lowest digits of the total score in this base; all other weights are scaled by scoreBase².
const scoreBase = 101

// configure returns the default scheduler profile with tie breakers added, and the registry of
// out-of-tree plugins.
func configure(o remote.Options, seed uint64) (*config.KubeSchedulerProfile, frameworkruntime.Registry, error) {
	var defaults configv1.KubeSchedulerConfiguration
	var c config.KubeSchedulerConfiguration
	scheme.Scheme.Default(&defaults)
	if err := scheme.Scheme.Convert(&defaults, &c, nil); err != nil {
		return nil, nil, err
	}
	profile := &c.Profiles[0]
	registry := frameworkruntime.Registry{}

	addTieBreakers(profile.Plugins, registry, seed)
	if o.Pack {
		packGPUs(profile)
	}
	return profile, registry, nil
}

// addTieBreakers scales the weights of the plugins and adds the two that supply the lowest digits.
func addTieBreakers(plugins *config.Plugins, registry frameworkruntime.Registry, seed uint64) {
	for i := range plugins.MultiPoint.Enabled {
		p := &plugins.MultiPoint.Enabled[i]
		p.Weight = max(1, p.Weight) * scoreBase * scoreBase
	}

	for _, unit := range []int{scoreBase, 1} {
		tb := &tieBreaker{name: fmt.Sprintf("SimulatedDraw%d", unit), unit: unit, seed: seed}
		registry[tb.name] = func(context.Context, runtime.Object, fwk.Handle) (fwk.Plugin, error) { return tb, nil }
		plugins.MultiPoint.Enabled = append(plugins.MultiPoint.Enabled, config.Plugin{Name: tb.name, Weight: int32(unit)})
	}
}

// packGPUs makes the profile prefer the nodes with the most allocated GPUs.
func packGPUs(profile *config.KubeSchedulerProfile) {
	for _, p := range profile.PluginConfig {
		if fit, ok := p.Args.(*config.NodeResourcesFitArgs); ok {
			fit.ScoringStrategy = &config.ScoringStrategy{
				Type:      config.MostAllocated,
				Resources: []config.ResourceSpec{{Name: string(gpuResource), Weight: 1}},
			}
		}
	}
}

// tieBreaker is a score plugin that replaces kube-scheduler's unseeded random tie breaking with a
// seeded one.
type tieBreaker struct {
	name string
	unit int // place value of the digit that this plugin supplies
	seed uint64
}

// Name implements fwk.Plugin.
func (tb *tieBreaker) Name() string { return tb.name }

// Score implements fwk.ScorePlugin. NormalizeScore sets the real scores, since only it sees all nodes.
func (*tieBreaker) Score(context.Context, fwk.CycleState, *v1.Pod, fwk.NodeInfo) (int64, *fwk.Status) {
	return 0, nil
}

// ScoreExtensions implements fwk.ScorePlugin.
func (tb *tieBreaker) ScoreExtensions() fwk.ScoreExtensions { return tb }

// NormalizeScore implements fwk.ScoreExtensions.
func (tb *tieBreaker) NormalizeScore(_ context.Context, _ fwk.CycleState, pod *v1.Pod, nodes fwk.NodeScoreList) *fwk.Status {
	name := func(i int) string { return nodes[i].Name }
	for i, score := range tb.scores(pod.Name, len(nodes), name) {
		nodes[i].Score = score
	}
	return nil
}

// ScorePlacement implements fwk.PlacementScorePlugin. NormalizePlacementScore sets the real scores.
func (*tieBreaker) ScorePlacement(
	context.Context,
	fwk.PlacementCycleState,
	fwk.PodGroupInfo,
	*fwk.PodGroupAssignments,
) (int64, *fwk.Status) {
	return 0, nil
}

// PlacementScoreExtensions implements fwk.PlacementScorePlugin.
func (tb *tieBreaker) PlacementScoreExtensions() fwk.PlacementScoreExtensions { return tb }

// NormalizePlacementScore implements fwk.PlacementScoreExtensions.
func (tb *tieBreaker) NormalizePlacementScore(
	_ context.Context,
	_ fwk.PodGroupCycleState,
	g fwk.PodGroupInfo,
	all []fwk.PlacementScore,
) *fwk.Status {
	name := func(i int) string { return all[i].Placement.Name }
	for i, score := range tb.scores(g.GetName(), len(all), name) {
		all[i].Score = score
	}
	return nil
}

// SignPod implements fwk.SignPlugin. The plugin adds nothing to a pod's signature.
func (*tieBreaker) SignPod(context.Context, *v1.Pod) ([]fwk.SignFragment, *fwk.Status) {
	return nil, nil
}

// scores shuffles n candidates and scores each with one digit of its position. The result depends on
// the seed, the subject and the candidates' names, but not on their input order.
func (tb *tieBreaker) scores(subject string, n int, name func(i int) string) []int64 {
	order := make([]int, n)
	for i := range order {
		order[i] = i
	}
	slices.SortFunc(order, func(a, b int) int { return cmp.Or(strings.Compare(name(a), name(b)), a-b) })

	h := fnv.New64a()
	_, _ = io.WriteString(h, subject)
	random := rand.New(rand.NewPCG(tb.seed, h.Sum64()))
	random.Shuffle(n, func(a, b int) { order[a], order[b] = order[b], order[a] })

	scores := make([]int64, n)
	for position, i := range order {
		scores[i] = int64(position / tb.unit % scoreBase)
	}
	return scores
}
