// Package controlplane runs a Kubernetes control plane with PodGroups for tests. The binaries are
// built at the versions in this module's go.mod and kept in the Go build cache.
package controlplane

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"strings"

	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"

	"github.com/ringo-ccl/ringo/internal/test/kubetest"
)

// Config selects the features of a control plane.
type Config = kubetest.Config

// version is linked into the binaries because some components reject an unversioned peer.
const version = "v1.37.1"

// AllGates enables gang scheduling and topology constraints.
const AllGates = "GenericWorkload=true,TopologyAwareWorkloadScheduling=true"

// Cluster is a running control plane and a client with administrator credentials.
type Cluster struct {
	*kubetest.Cluster
	Client kubernetes.Interface
}

// Tool builds the command pkg using the go.mod in dir and returns its path in the build cache. An
// empty dir means the current directory.
func Tool(dir, pkg string) (path string, err error) {
	for range 2 { // the first run prints a temporary path, the second the cached one
		cmd := exec.Command("go", "run", "-ldflags=-w -X=k8s.io/component-base/version.gitVersion="+version, "-exec=echo", pkg)
		cmd.Dir = dir
		cmd.Stderr = os.Stderr
		cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
		if dir != "" {
			cmd.Env = append(cmd.Env, "GOWORK=off")
		}

		out, err := cmd.Output()
		if err != nil {
			return "", fmt.Errorf("build %s: %w", pkg, err)
		}
		path = strings.TrimSpace(string(out))
	}
	return path, nil
}

// Start starts a control plane. The caller must call Stop even if Start returns an error.
func Start(ctx context.Context, cfg Config) (c *Cluster, err error) {
	cfg.APIs = "scheduling.k8s.io/v1beta1=true"
	cfg.Controllers = "podgroup-protection-controller"

	c = &Cluster{}
	c.Cluster, err = kubetest.Start(ctx, cfg, func(name string) (string, error) {
		if name == "etcd" {
			return Tool("", "go.etcd.io/etcd/server/v3")
		}
		return Tool("", "k8s.io/kubernetes/cmd/"+name)
	})
	if err != nil {
		return c, err
	}

	c.Client, err = kubernetes.NewForConfig(&rest.Config{
		Host:            c.Server,
		BearerToken:     "admin",
		TLSClientConfig: rest.TLSClientConfig{Insecure: true},
		QPS:             2000,
		Burst:           4000,
		WarningHandler:  rest.NoWarnings{},
	})
	return c, err
}
