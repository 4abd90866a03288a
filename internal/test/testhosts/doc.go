// Package testhosts emulates a cluster on one machine using Linux namespaces. Each host has its own
// host name, network interfaces, shared memory, temporary directory and PIDs. The hosts are
// connected by a virtual switch that can drop packets and limit bandwidth.
//
// All hosts are destroyed when the process that created them exits, even if it is killed.
package testhosts
