package faults

import (
	"context"
	"os"
	"path/filepath"

	"github.com/ringo-ccl/ringo/internal/test/e2e/harness"
	"github.com/ringo-ccl/ringo/internal/test/testhosts"
)

// A mode is a way to deploy a job. An oracle's jobs take turns with its modes.
type mode struct {
	name string
	// startStore starts the store on a host without ranks. If it is nil, rank 0 serves the store.
	startStore func(context.Context, *testhosts.Host) (harness.Store, error)
	// env is added to the ranks' environment, such as "RINGO_TRANSPORT=tcp".
	env []string
}

var (
	embeddedMode   = mode{name: "embedded"}
	standaloneMode = mode{name: "standalone", startStore: startStandaloneStore}
	etcdMode       = mode{name: "etcd", startStore: startEtcdStore}
)

var (
	// detectionModes must use the embedded store, because several faults aim at the rank that serves it.
	detectionModes = []mode{embeddedMode}
	// outageModes favor the default, whose store fails together with a rank.
	outageModes = []mode{embeddedMode, standaloneMode, embeddedMode, etcdMode, embeddedMode}
	// recoveryModes need a store that outlives the ranks.
	recoveryModes = []mode{standaloneMode, etcdMode}
)

func startStandaloneStore(_ context.Context, h *testhosts.Host) (harness.Store, error) {
	store, err := harness.StartStandaloneStore(h, ringoPath(), jobName)
	if err != nil {
		return nil, err // not store, whose nil pointer would make a non-nil interface
	}
	return store, nil
}

func startEtcdStore(ctx context.Context, h *testhosts.Host) (harness.Store, error) {
	ctx, cancel := context.WithTimeout(ctx, phaseTimeout)
	defer cancel()

	store, err := harness.StartEtcdStore(ctx, h)
	if err != nil {
		return nil, err // not store, whose nil pointer would make a non-nil interface
	}
	return store, nil
}

// ringoPath returns the path of the command ringo, which is installed next to this program.
func ringoPath() string {
	return filepath.Join(filepath.Dir(os.Args[0]), "ringo")
}
