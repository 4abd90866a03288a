package test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/ringo-ccl/ringo/placement"
)

// Under random load, ringsched places a gang in one accelerator domain whenever one is free.
func TestRingschedPrefersInnermostLevel(t *testing.T) {
	rounds := 30
	if testing.Short() {
		rounds = 5
	}

	r := random(t)
	for round := range rounds {
		t.Run(fmt.Sprint(round), func(t *testing.T) {
			c := withRingsched(t)
			free := r.IntN(nodes / acceleratorNodes)
			for n := range nodes {
				if n/acceleratorNodes != free {
					c.occupy(n, r.IntN(gpusPerNode+1))
				}
			}

			c.submit(job(t, "ring", 16, nil), "ringsched")
			pods := c.placed("ring", 16)
			assert.Len(t, domains(pods, acceleratorNodes), 1)
			for _, p := range pods {
				location := strings.Split(p.Annotations[placement.LocationAnnotation], "/")
				assert.Len(t, location, 4, "location annotation")
				assert.Equal(t, "node="+p.Spec.NodeName, location[len(location)-1])
			}
		})
	}
}

// If no accelerator domain is free, ringsched immediately falls back to a rack, unless the job
// requires an accelerator domain.
func TestRingschedFallsBack(t *testing.T) {
	c := withRingsched(t)
	c.fragment()

	c.submit(job(t, "strict", 16, requiring("accelerator")), "ringsched")
	assert.Equal(t, metav1.ConditionFalse, c.scheduledStatus("strict"))

	c.submit(job(t, "ring", 16, nil), "ringsched")
	assert.Len(t, domains(c.placed("ring", 16), rackNodes), 1)
	assert.Empty(t, nodeNames(c.current("strict")))
}
