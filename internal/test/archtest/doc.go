// Package archtest contains tests for the repository's import rules, its exported names and the scripts
// of the gate. The tests cover every module, regardless of build tags.
//
// The layers in imports_test.go decide which packages may import each other. General style
// checks are configured in .golangci.yml. After a change to exported names, run TestAPI with
// -update to rewrite the lists in the directory api.
package archtest
