package kube

import (
	"context"
	"fmt"
	"os"
	"os/signal"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"

	utilfeature "k8s.io/apiserver/pkg/util/feature"

	"github.com/ringo-ccl/ringo/sim"
	"github.com/ringo-ccl/ringo/sim/remote"
)

// Run is like [sim.Run] but replaces c.Scheduler with kube-scheduler. The callbacks in c run inside
// the synctest bubble. Run must not be called concurrently.
func Run(ctx context.Context, c sim.Config, o remote.Options) (result *sim.Result, err error) {
	if err := o.Validate(); err != nil {
		return nil, fmt.Errorf("kube: %w", err)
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

// initProcess performs process-wide setup. It must be called outside a synctest bubble.
var initProcess = sync.OnceValue(func() error {
	// kube-scheduler subscribes to SIGUSR2. The first call to Notify starts a goroutine that never
	// exits, so it must not happen inside a bubble.
	c := make(chan os.Signal, 1)
	signal.Notify(c, syscall.SIGUSR2)
	signal.Stop(c)

	return utilfeature.DefaultMutableFeatureGate.SetFromMap(map[string]bool{
		"GenericWorkload":                 true, // gang scheduling
		"TopologyAwareWorkloadScheduling": true,
		"SchedulerPopFromBackoffQ":        false, // so that an empty active queue means idle
	})
})
