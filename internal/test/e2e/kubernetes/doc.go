// Package kubernetes tests ringo hint against a Kubernetes control plane with default feature
// gates, as managed clusters have. Run it with "make test-hint".
package kubernetes
