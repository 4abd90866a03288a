package kube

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

// version is linked into the binaries because some components reject an unversioned peer.
const version = "v1.37.1"

// gangGates enables gang scheduling and topology constraints.
const gangGates = "GenericWorkload=true,TopologyAwareWorkloadScheduling=true"

// controlPlane is a running control plane and a client with administrator credentials.
type controlPlane struct {
	*kubetest.Cluster
	Client kubernetes.Interface
}

// tool builds the command pkg using the go.mod in dir and returns its path in the build cache. An
// empty dir means the current directory.
func tool(dir, pkg string) (path string, err error) {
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

// startControlPlane builds and starts the components at the versions in go.mod. The caller must call
// Stop even after an error.
func startControlPlane(ctx context.Context, cfg kubetest.Config) (c *controlPlane, err error) {
	cfg.APIs = "scheduling.k8s.io/v1beta1=true"
	cfg.Controllers = "podgroup-protection-controller"

	c = &controlPlane{}
	c.Cluster, err = kubetest.Start(ctx, cfg, func(name string) (string, error) {
		if name == "etcd" {
			return tool("", "go.etcd.io/etcd/server/v3")
		}
		return tool("", "k8s.io/kubernetes/cmd/"+name)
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
