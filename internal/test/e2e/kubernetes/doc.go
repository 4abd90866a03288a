// Package kubernetes tests ringo hint against a Kubernetes control plane with default feature
// gates, as managed clusters have. Run it with "make e2e SUITE=hint".
package kubernetes
