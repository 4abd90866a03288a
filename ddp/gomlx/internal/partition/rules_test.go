package partition

import (
	"os"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/gomlx/compute"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/ddp/gomlx/internal/record"
)

// A new version of GoMLX may add operations. Without a rule, they would be said to mix rows.
func TestEveryOperationIsClassified(t *testing.T) {
	var (
		notRecorded = strings.Fields(`Builder Closure Name Parameter Parent Return Shape
			BatchNormForTraining BatchNormGradient Call OptimizationBarrier SchedulingBarrier`)
		neverSplit = strings.Fields(`AllReduce Constant DynamicReshape If RNGBitGenerator While`)
	)
	rules, err := os.ReadFile("rules.go")
	require.NoError(t, err)

	for method := range reflect.TypeFor[compute.Function]().Methods() {
		name := method.Name
		hasCase := strings.Contains(string(rules), strconv.Quote(name))
		hasRule := hasCase || slices.Contains(elementwise, name) || readsOnlyShape(&record.Op{Name: name})
		needsRule := !slices.Contains(notRecorded, name) && !slices.Contains(neverSplit, name)
		assert.Equal(t, needsRule, hasRule, "whether %s has a rule", name)
	}
}
