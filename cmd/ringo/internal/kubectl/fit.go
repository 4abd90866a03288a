package kubectl

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/cmd/ringo/internal/render"
	"github.com/ringo-ccl/ringo/placement/inventory"
)

// errBusy means that the job would fit if other pods finished.
var errBusy = errors.New("the pods cannot be scheduled until others finish")

// Cluster returns the nodes and, if the user may list all pods, the resources in use.
func (c *Client) Cluster(ctx context.Context, opts inventory.Options) (*inventory.Cluster, error) {
	nodes, err := c.output(ctx, nil, "get", "nodes", "-o", "json")
	if err != nil {
		return nil, err
	}
	files := []inventory.File{{Name: "nodes", Text: nodes}}

	pods, err := c.output(ctx, nil, "get", "pods", "--all-namespaces", "-o", "json",
		"--field-selector=status.phase!=Succeeded,status.phase!=Failed")
	if err == nil {
		files = append(files, inventory.File{Name: "pods", Text: pods})
	}
	if err := c.skipForbidden(err, "resources used by other pods"); err != nil {
		return nil, err
	}

	return inventory.Parse(opts, files...)
}

// checkFit checks that the pods fit on the nodes and in the namespace's quotas. The error wraps
// errBusy if only other pods are in the way.
func (c *Client) checkFit(ctx context.Context, s render.Submission, sets []podSet) error {
	cluster, err := c.Cluster(ctx, inventory.Options{})
	if err != nil {
		return err
	}
	for _, label := range s.Labels {
		if err := cluster.CheckLabel(label); err != nil {
			return err
		}
	}

	var quotas struct{ Items []quota }
	err = c.decode(ctx, &quotas, nil, "get", "resourcequotas")
	if err := c.skipForbidden(err, "resource quotas"); err != nil {
		return err
	}

	f := fitter{cluster: cluster, quotas: quotas.Items, sets: sets}
	if err := f.check(s); err != nil {
		return fmt.Errorf("the pods cannot be scheduled: %w", err)
	}
	f.countOtherPods = true
	if err := f.check(s); err != nil {
		return fmt.Errorf("%w: %w", errBusy, err)
	}
	return nil
}

// quota is a ResourceQuota.
type quota struct {
	Metadata struct{ Name string }
	Spec     struct{ Scopes, ScopeSelector any }
	Status   struct{ Hard, Used inventory.Resources }
}

// A fitter predicts whether the pods of a job can be scheduled.
type fitter struct {
	cluster *inventory.Cluster
	quotas  []quota
	sets    []podSet
	// countOtherPods selects the cluster as it is now. Otherwise it is taken to be empty.
	countOtherPods bool
}

// check returns the problems with the nodes and with each quota.
func (f *fitter) check(s render.Submission) error {
	problems := []error{f.checkDomains(s)}
	for _, q := range f.quotas {
		problems = append(problems, f.checkQuota(q))
	}
	return errors.Join(problems...)
}

// checkQuota compares the pods' requests with q. It skips a quota that applies only to some pods.
func (f *fitter) checkQuota(q quota) error {
	if q.Spec.Scopes != nil || q.Spec.ScopeSelector != nil {
		return nil
	}

	total := inventory.Resources{}
	for _, set := range f.sets {
		total.Add(set.Resources, set.count)
	}

	const roundingError = 1e-6 // of fractional amounts, such as 0.1 CPUs
	for _, name := range slices.Sorted(maps.Keys(q.Status.Hard)) {
		want := total[strings.TrimPrefix(name, "requests.")]
		left := q.Status.Hard[name]
		if f.countOtherPods {
			left = max(left-q.Status.Used[name], 0)
		}
		if want > left+roundingError {
			return fmt.Errorf("ResourceQuota %s leaves %v of %s, want %v", q.Metadata.Name, left, name, want)
		}
	}
	return nil
}

// checkDomains checks that the pods fit in one domain of the submission's level, such as one rack.
// Otherwise it returns the problem of the domain that holds the most pods.
func (f *fitter) checkDomains(s render.Submission) error {
	domains := groupByLabel(f.cluster.Nodes, s.Within)

	var bestProblem error
	mostPlaced := -1
	for _, name := range slices.Sorted(maps.Keys(domains)) {
		placed, problem := f.firstFit(domains[name])
		if problem == nil {
			return nil
		}
		if placed > mostPlaced {
			mostPlaced = placed
			bestProblem = fmt.Errorf("in one %s, %w", s.Level, problem)
		}
	}
	return bestProblem
}

// groupByLabel groups nodes by the value of a label, and omits those without it. If label is empty, all
// nodes form one group.
func groupByLabel(nodes []*inventory.Node, label string) map[string][]*inventory.Node {
	groups := map[string][]*inventory.Node{}
	for _, n := range nodes {
		if value := n.Labels[label]; value != "" || label == "" {
			groups[value] = append(groups[value], n)
		}
	}
	return groups
}

// firstFit places the sets in turn, each on the first nodes that have room, and returns the number of
// pods placed. It starts with the sets that the fewest nodes can run, so that the others do not take
// those nodes.
func (f *fitter) firstFit(domain []*inventory.Node) (placed int, err error) {
	sets := slices.Clone(f.sets)
	slices.SortStableFunc(sets, func(a, b podSet) int {
		return f.countSuitable(domain, a) - f.countSuitable(domain, b)
	})

	used := map[*inventory.Node]inventory.Resources{}
	for _, set := range sets {
		nodes := domain
		if set.auxiliary {
			nodes = f.cluster.Nodes
		}

		pods, reasons := f.place(set, nodes, used)
		placed += pods
		if pods < set.count {
			return placed, fmt.Errorf("%d of the %d pods of %s fit; nodes: %v", pods, set.count, set.name, reasons)
		}
	}
	return placed, nil
}

// countSuitable returns the number of nodes that could run a pod of set if they were empty.
func (f *fitter) countSuitable(nodes []*inventory.Node, set podSet) (count int) {
	for _, n := range nodes {
		if room, _ := f.cluster.Fit(n, set.Demand, nil); room > 0 {
			count++
		}
	}
	return count
}

// place puts as many pods of set on nodes as possible, and adds their requests to used. If some pods
// are left over, reasons tells why the nodes take no more.
func (f *fitter) place(
	set podSet, nodes []*inventory.Node, used map[*inventory.Node]inventory.Resources,
) (placed int, reasons inventory.Reasons) {
	reasons = inventory.Reasons{}
	for _, n := range nodes {
		if used[n] == nil {
			used[n] = f.usedByOthers(n)
		}

		room, reason := f.cluster.Fit(n, set.Demand, used[n])
		pods := min(room, set.count-placed)
		used[n].Add(set.Resources, pods)
		placed += pods
		reasons[cmp.Or(reason, "filled by this job")]++
	}
	return placed, reasons
}

// usedByOthers returns a copy of the resources of n that the job cannot have.
func (f *fitter) usedByOthers(n *inventory.Node) inventory.Resources {
	used := inventory.Resources{}
	if f.countOtherPods {
		used.Add(n.Used, 1)
	}
	return used
}
