package faults

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/e2e/harness"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/internal/test/testhosts"
)

func TestMain(m *testing.M) { os.Exit(harness.Main(m.Run, work)) }

// TestOutages is the short form of the sweep. Without a cap on TCP's backoff, an outage of 7 s stalls a connection
// for longer than the default peer timeout.
func TestOutages(t *testing.T) {
	testenv.Long(t)
	testenv.Need(t, "netns", testhosts.CheckSupport)

	brief := &outageKind{longest: 7 * time.Second}
	permanent := &outageKind{bound: testenv.TimeLimit(silenceBound)}
	for name, o := range map[string]outage{
		"idle":          {outageKind: brief, blockage: everything, plan: servicePlan{State: idle}},
		"busy":          {outageKind: brief, blockage: isolated, plan: servicePlan{State: busy}},
		"large message": {outageKind: brief, blockage: cannotSend, plan: servicePlan{State: largeMessage}},
		"in Split":      {outageKind: brief, blockage: bothPaths, plan: servicePlan{State: splitting}},
		"idle subgroup": {outageKind: brief, blockage: cannotReceive, plan: servicePlan{State: idleSubgroup}},
		"large packets": {outageKind: brief, blockage: largePackets, plan: servicePlan{State: busy}},
		"broken path":   {outageKind: permanent, blockage: bothPaths, plan: servicePlan{State: busy}},
	} {
		o.plan.OldKernel = true
		o.hosts = 3
		o.ranksPerHost = 1
		o.victim = 1
		o.other = 2
		o.delay = time.Second
		o.length = o.longest
		o.resume = o.longest

		t.Run(name, func(t *testing.T) {
			t.Parallel()
			logPath := filepath.Join(t.TempDir(), "log")
			trial := &trial{testbed: newTestbed(t.Context(), 1, embeddedMode), result: &trialResult{}}
			err := trial.runOutage(&o, logPath)

			log, _ := os.ReadFile(logPath)
			require.NoError(t, err, "%s", log)
			require.Empty(t, trial.result.problems(), "%s", log)
		})
	}
}
