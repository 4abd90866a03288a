// Package kubernetes tests ringo hint against a Kubernetes control plane with default feature
// gates, as managed clusters have. Run it with ".ci/full tools".
package kubernetes
