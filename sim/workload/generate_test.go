package workload

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// TestBlox compares sample jobs with the published Blox trace for 8 jobs per hour.
func TestBlox(t *testing.T) {
	trace, err := Generate(Spec{Mix: "blox", Load: 8, Jobs: 20000}, 128)
	require.NoError(t, err)
	for _, want := range [][4]int{
		{0, 0, 65, 1082},
		{1, 0, 65, 2629},
		{2, 0, 65, 2441},
		{32, 300, 65, 52716},
		{33, 900, 648, 50528},
		{14998, 3340800, 3340832, 2926},
	} {
		job := trace.Jobs[want[0]]
		assert.Equal(t, []time.Duration{time.Duration(want[1]), time.Duration(want[2]), time.Duration(want[3])},
			[]time.Duration{job.At / time.Second, job.Submit / time.Second, job.Duration / time.Second}, "job %d", want[0])
	}
}

// TestLoad checks that every arrival process produces the requested offered load.
func TestLoad(t *testing.T) {
	for name := range arrivals {
		trace, err := Generate(Spec{Arrivals: name, Load: 0.7, Jobs: 20000, Seed: 3}, 100)
		require.NoError(t, err)
		requested := 0.0
		for _, job := range trace.Jobs {
			requested += job.Duration.Seconds() * float64(job.GPUs)
		}
		assert.InEpsilon(t, 0.7, requested/(trace.Jobs[len(trace.Jobs)-1].At.Seconds()*100), 0.05, name)
	}
}
