// Package status tests "ringo status" on faulty and healthy jobs that run on emulated hosts.
package status
