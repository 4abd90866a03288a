// Package seccomp makes system calls fail, as the filter of a container or a sandbox does. It is empty on
// systems other than Linux.
package seccomp
