// Package racks measures the benefit of placement hints on emulated hosts in racks with
// rate-limited links. The tests require root. "make e2e SUITE=racks" runs them, and
// "make study NAME=placement" and "NAME=measured" produce the figures in docs/PLACEMENT.md.
package racks
