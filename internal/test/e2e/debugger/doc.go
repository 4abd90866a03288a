// Package debugger tests jobs on one host in which a debugger holds a rank.
package debugger
