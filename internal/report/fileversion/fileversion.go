// Package fileversion checks the version of a file that Ringo has stored.
//
// Every release reads the files of all earlier releases. A format keeps its version when it gains a key.
// If a key is renamed or changes its meaning, the version increases, and the reader converts the earlier
// form. A file without a version has version 1.
//
// The tests in the files named stored_test.go open one file of each version. Never rewrite those files.
package fileversion

import (
	"encoding/json"
	"errors"
	"fmt"

	"github.com/ringo-ccl/ringo/internal/input"
)

// The versions of the files of arbench. They are declared here because the viewer reads these files without
// importing their writers. Other formats declare their versions themselves.
const (
	Result = 2 // arbench -J
	Versus = 1 // arbench vs -J
)

// ErrNewer is wrapped by the error for a file that a later release has written.
var ErrNewer = errors.New("upgrade Ringo")

// Check returns an error if a file has a version that this release cannot read. what names the kind of file.
// version is the file's, or 0 if it has none. newest is the version that this release writes.
//
// Call Check before reporting any other fault of the file, because a newer format may explain that fault.
func Check(what string, version, newest int) error {
	switch {
	case version < 0:
		return fmt.Errorf("%s has version %d, want 1 to %d", what, version, newest)
	case version > newest:
		return fmt.Errorf("%s has version %d, but this release of Ringo reads only up to version %d; %w",
			what, version, newest, ErrNewer)
	}
	return nil
}

// CheckJSON is like [Check] for the key "version" of a JSON object. It skips a byte order mark. It accepts
// malformed text, for which the caller's decoder has the better error.
func CheckJSON(what string, text []byte, newest int) error {
	var header struct{ Version int }
	_ = json.Unmarshal(input.TrimMark(text), &header)
	return Check(what, header.Version, newest)
}
