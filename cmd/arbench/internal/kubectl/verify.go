package kubectl

import (
	"context"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/placement"
	"github.com/ringo-ccl/ringo/placement/render"
)

// Verify checks a submission with a server-side dry run. The error lists the fields that the
// cluster would drop and the topology labels that no node has.
func (c *Client) Verify(ctx context.Context, submission string) error {
	sent, err := c.run(ctx, submission, "create", "--dry-run=client", "-o", "json", "-f", "-")
	if err != nil {
		return err
	}
	got, err := c.run(ctx, submission, "create", "--dry-run=server", "-o", "json", "-f", "-")
	if err != nil {
		return err
	}
	var problems []string
	for i, o := range sent {
		if i >= len(got) {
			return fmt.Errorf("dry run returned %d objects, want %d", len(got), len(sent))
		}
		for _, path := range dropped("", o, got[i]) {
			problems = append(problems, fmt.Sprintf("the API server dropped %s%s%s", stringAt(o, "kind"), path, remedy(path)))
		}
	}
	nodes, err := c.run(ctx, "", "get", "nodes", "-o", "json")
	if err != nil {
		return err
	}
	labels := map[string]string{}
	for _, n := range nodes {
		maps.Copy(labels, labelsOf(n))
	}
	for _, key := range labelKeys(sent) {
		if _, known := labels[key]; !known {
			problems = append(problems,
				fmt.Sprintf("no node has the label %s, so the job would never be scheduled; available labels: %s",
					key, strings.Join(slices.Sorted(maps.Keys(labels)), ", ")))
		}
	}
	if len(problems) > 0 {
		return fmt.Errorf("the cluster would not honor the hint:\n  %s", strings.Join(problems, "\n  "))
	}
	return nil
}

// dropped returns the paths of the fields in sent that are missing or different in got.
func dropped(path string, sent, got any) (paths []string) {
	if got == nil && sent != nil {
		return []string{path}
	}
	switch sent := sent.(type) {
	case object:
		other, _ := got.(object)
		for _, name := range slices.Sorted(maps.Keys(sent)) {
			paths = append(paths, dropped(path+"."+name, sent[name], other[name])...)
		}
	case []any:
		other, _ := got.([]any)
		for i := range sent {
			if i >= len(other) {
				return append(paths, fmt.Sprintf("%s[%d]", path, i))
			}
			paths = append(paths, dropped(fmt.Sprintf("%s[%d]", path, i), sent[i], other[i])...)
		}
	default:
		// The API server normalizes resource quantities.
		if !reflect.DeepEqual(sent, got) && !strings.Contains(path, ".resources.") {
			return []string{fmt.Sprintf("%s (sent %v, kept %v)", path, sent, got)}
		}
	}
	return paths
}

// remedy returns the effect of dropping the field at path and the fix, if known.
func remedy(path string) string {
	switch {
	case strings.Contains(path, "schedulingGroup"):
		return ", which disables gang scheduling; start kube-apiserver and kube-scheduler with --feature-gates=" + featureGates
	case strings.Contains(path, "schedulingConstraints"):
		return ", which disables topology constraints; " +
			"start kube-apiserver and kube-scheduler with --feature-gates=TopologyAwareWorkloadScheduling=true"
	}
	return ""
}

// labelKeys returns the topology label keys used by objects, including those in embedded hints.
func labelKeys(objects []object) (keys []string) {
	for _, o := range objects {
		if hint, err := placement.ParseHint([]byte(stringAt(o, "metadata", "annotations", render.HintAnnotation))); err == nil {
			for _, pref := range hint.Levels {
				keys = append(keys, pref.Label)
			}
		}
		levels, _ := valueAt(o, "spec", "schedulingConstraints", "topology").([]any)
		for _, l := range levels {
			if l, ok := l.(object); ok {
				keys = append(keys, stringAt(l, "key"))
			}
		}
		annotations, _ := valueAt(o, "spec", "template", "metadata", "annotations").(object)
		for name, value := range annotations {
			if key, ok := value.(string); ok && strings.HasPrefix(name, "kueue.x-k8s.io/podset-") &&
				strings.HasSuffix(name, "-topology") && strings.Contains(key, "/") {
				keys = append(keys, key)
			}
		}
	}
	slices.Sort(keys)
	return slices.DeleteFunc(slices.Compact(keys), func(key string) bool { return key == "" })
}
