// Package status tests "arbench status" on faulty and healthy jobs that run on emulated hosts.
package status
