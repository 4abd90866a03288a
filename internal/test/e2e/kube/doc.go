// Package kube tests placement hints with gang schedulers: kube-scheduler's PodGroups, Kueue and Volcano,
// all built from source. The tests verify placement from the pods' nodes rather than from scheduler status.
package kube
