// Package topo describes the RDMA ports and GPUs of a host, and decides which port a rank and each of
// its connections use. Package verbs acts on these decisions, and the commands report them.
//
// Ports are found in discover.go, narrowed to the compute fabric in fabric.go, given to ranks in
// assign.go, and selected for a connection in route.go.
package topo
