package inventory

import (
	"encoding/json"
	"fmt"
	"math"
	"regexp"
	"strconv"
	"strings"
)

// Resources maps Kubernetes resource names to amounts. CPUs are in cores and memory is in bytes.
type Resources map[string]float64

// Resource names. On a node, GPU is the total over all vendors.
const (
	CPU    = "cpu"
	Memory = "memory"
	GPU    = "gpu"
	pods   = "pods"
)

// IsGPU reports whether name is a vendor's GPU resource, such as "nvidia.com/gpu".
func IsGPU(name string) bool { return strings.HasSuffix(name, "/gpu") }

// GPUs returns the sum of the vendors' GPU resources.
func (r Resources) GPUs() int {
	count := 0
	for name, amount := range r {
		if IsGPU(name) {
			count += int(min(amount, maxUnits))
		}
	}
	return count
}

// Add adds other to r the given number of times.
func (r Resources) Add(other Resources, times int) {
	for name, amount := range other {
		r[name] += amount * float64(times)
	}
}

// UnmarshalJSON decodes an object whose values are Kubernetes quantities.
func (r *Resources) UnmarshalJSON(text []byte) error {
	var quantities map[string]json.RawMessage
	if err := json.Unmarshal(text, &quantities); err != nil {
		return err
	}

	*r = Resources{}
	for name, q := range quantities {
		amount, ok := parseQuantity(strings.Trim(string(q), `"`))
		if !ok {
			return fmt.Errorf("resource %s has invalid quantity %s; want a value such as 1, 500m or 16Gi", name, q)
		}
		(*r)[name] = amount
	}
	return nil
}

// See https://kubernetes.io/docs/reference/kubernetes-api/common-definitions/quantity/.
var (
	quantitySyntax = regexp.MustCompile(`^\+?([\d.]+(?:[eE][-+]?\d+)?)([a-zA-Z]*)$`)
	quantityUnits  = map[string]float64{
		"n": 1e-9, "u": 1e-6, "m": 1e-3, "": 1, "k": 1e3, "M": 1e6, "G": 1e9, "T": 1e12, "P": 1e15, "E": 1e18,
		"Ki": 1 << 10, "Mi": 1 << 20, "Gi": 1 << 30, "Ti": 1 << 40, "Pi": 1 << 50, "Ei": 1 << 60,
	}
)

func parseQuantity(text string) (amount float64, ok bool) {
	m := quantitySyntax.FindStringSubmatch(text)
	if m == nil {
		return 0, false
	}

	number, err := strconv.ParseFloat(m[1], 64)
	unit, isUnit := quantityUnits[m[2]]
	if err != nil || !isUnit {
		return 0, false
	}
	return min(number*unit, math.MaxInt64), true
}
