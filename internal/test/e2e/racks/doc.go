// Package racks measures the benefit of placement hints on emulated hosts in racks with
// rate-limited links. The tests require root. ".ci/run hosts" counts bytes, and ".ci/full faults" also
// measures times. To check the hints of more jobs on more layouts, run this on an idle machine:
//
//	RINGO_TEST_TIMED=1 go test -v -timeout 30m ./internal/test/e2e/racks -run MeasuredHints -layouts 4 -jobs ddp,mesh,alltoall
package racks
