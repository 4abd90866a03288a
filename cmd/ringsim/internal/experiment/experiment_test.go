package experiment

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"gonum.org/v1/gonum/stat"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// TestEffects checks that each mechanism has an effect in the published direction.
func TestEffects(t *testing.T) {
	tests := []struct {
		experiment *Experiment
		figure     int // index in the order of reporting
		seeds      int
		low, high  float64 // bounds of the figure's mean
		long       bool
	}{
		{experiment: &drs, figure: 0, seeds: 10, low: 5, high: 50},              // mean JCT, % lower
		{experiment: &specon, figure: 1, seeds: 10, low: 3, high: 50},           // makespan of 20 jobs, % lower
		{experiment: &runai, figure: 5, seeds: 1, low: 2, high: 2},              // Alice's GPUs after a node failure
		{experiment: &runaiMechanisms, figure: 6, seeds: 1, low: 0, high: 2},    // delay of light jobs with only the quota
		{experiment: &speconMechanisms, figure: 2, seeds: 3, low: 1, high: 20},  // mean JCT with only rebalancing, % lower
		{experiment: &bloxBandwidth, figure: 0, seeds: 1, low: 1.1, high: 1.55}, // ratio of the bandwidths

		{experiment: &bloxPolicies, figure: 2, seeds: 1, low: 78551.53, high: 78551.55, long: true}, // mean JCT of SRTF
		{experiment: &bloxPlacement, figure: 1, seeds: 1, low: 1, high: 99, long: true},             // mean JCT at 3 jobs/h, % lower
		{experiment: &bloxLoss, figure: 0, seeds: 1, low: 35, high: 60, long: true},                 // mean JCT at the paper's threshold, % lower
		{experiment: &bloxAuto, figure: 0, seeds: 1, low: 0.9, high: 1.1, long: true},               // ratio to the best fixed policy
	}
	for _, test := range tests {
		t.Run(test.experiment.Name, func(t *testing.T) {
			if test.long {
				testenv.Long(t)
			}

			figures, err := test.experiment.Run(t.Context(), test.seeds, func() {})
			require.NoError(t, err)

			figure := figures[test.figure]
			mean := stat.Mean(figure.Values, nil)
			assert.GreaterOrEqual(t, mean, test.low, figure.Name)
			assert.LessOrEqual(t, mean, test.high, figure.Name)
		})
	}
}
