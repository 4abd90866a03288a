package kube

import (
	"context"
	"fmt"
	"os"
	"os/signal"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"

	utilfeature "k8s.io/apiserver/pkg/util/feature"

	"github.com/ringo-ccl/ringo/sim"
	"github.com/ringo-ccl/ringo/sim/remote"
)

// Run simulates c, whose Scheduler it replaces, as [sim.Run] does. c's functions are called in the simulated time of the bubble. One
// simulation runs at a time.
func Run(ctx context.Context, c sim.Config, o remote.Options) (result *sim.Result, err error) {
	if o.Hints != "" && !slices.Contains(remote.HintLevels, o.Hints) {
		return nil, fmt.Errorf("no hints are called %q; there are %s", o.Hints, strings.Join(remote.HintLevels, ", "))
	}
	if err := initProcess(); err != nil {
		return nil, err
	}
	synctest.Test(new(testing.T), func(*testing.T) {
		s, initErr := newScheduler(c.Cluster, o, c.Seed)
		if initErr != nil {
			err = initErr
			return
		}
		defer s.close()
		c.Scheduler = s
		result, err = sim.Run(ctx, c)
	})
	return result, err
}

// initProcess does what must be done once in a process, and outside of bubbles.
var initProcess = sync.OnceValue(func() error {
	c := make(chan os.Signal, 1) // kube-scheduler waits for this signal; the first call starts a goroutine that never ends
	signal.Notify(c, syscall.SIGUSR2)
	signal.Stop(c)
	return utilfeature.DefaultMutableFeatureGate.SetFromMap(map[string]bool{
		"GenericWorkload":                 true, // gangs
		"TopologyAwareWorkloadScheduling": true,
		"SchedulerPopFromBackoffQ":        false, // the active queue alone says whether there is something to do
	})
})
