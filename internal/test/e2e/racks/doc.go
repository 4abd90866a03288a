// Package racks measures the benefit of placement hints on emulated hosts in racks with
// rate-limited links. The tests require root. ".ci/run hosts" counts bytes, and ".ci/full racks" also
// measures times. "make study NAME=placement" produces the figures in docs/results/placement.md.
package racks
