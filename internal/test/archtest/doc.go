// Package archtest contains tests for the repository's import rules and for consistency between
// code and documentation. The tests cover every module, regardless of build tags.
//
// To add a package or a dependency between packages, edit the table in imports_test.go. General
// style checks are configured in .golangci.yml. After a change to exported names, run TestAPI with
// -update to rewrite the lists in the directory api.
package archtest
