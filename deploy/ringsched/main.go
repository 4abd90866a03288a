// Command ringsched is kube-scheduler with a plugin for placement hints. See docs/PLACEMENT.md.
package main

import (
	"os"

	"k8s.io/component-base/cli"
	"k8s.io/kubernetes/cmd/kube-scheduler/app"

	"github.com/ringo-ccl/ringo/deploy/ringsched/plugin"
)

func main() {
	os.Exit(cli.Run(app.NewSchedulerCommand(app.WithPlugin(plugin.Name, plugin.New))))
}
