// Package nshost emulates a host with Linux namespaces, for tests and for "arbench vs". The host has its
// own name, network interfaces and shared memory, and is destroyed when the process that created it exits,
// even if that is killed.
package nshost
