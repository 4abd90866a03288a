package cli

import (
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/ringo-ccl/ringo/internal/control/env"
	"github.com/ringo-ccl/ringo/internal/input"
)

// This file keeps a command from overwriting one of its inputs, and from writing two outputs to one file.

// InputSuffix is the key of a command's annotation. If an argument of that command is a directory, the
// command reads the files in it whose names end with the annotation's value.
const InputSuffix = "input suffix"

// outputKey is the annotation of a flag that names a file to write.
const outputKey = "output"

// AddOutput is like Add for a flag that names a file to write. The default is the current value of path.
// Any other flag whose placeholder has the word FILE, PATH or PROGRAM counts as an input.
func (f *Flags) AddOutput(shorthand, name, usage string, path *string, complete cobra.CompletionFunc) {
	f.Add(shorthand, name, "FILE", *path, usage, Into(path, String), complete)
	f.Command.Flags().Lookup(name).Annotations[outputKey] = nil
}

// CheckCommandLine calls CheckOutputs with the files that the arguments and Ringo's variables name.
// [Configure] makes it the PersistentPreRunE of all commands that have none of their own.
func CheckCommandLine(c *cobra.Command, args []string) error {
	inputs := []string{env.Get("RINGO_PROFILE"), env.Get("RINGO_TOKEN_FILE")}
	for _, arg := range args {
		inputs = append(inputs, input.FilesIn(arg, c.Annotations[InputSuffix])...)
	}
	return CheckOutputs(c, inputs...)
}

// CheckOutputs returns a UsageError if an output flag of c names the same file as another flag, or as one of
// inputs. A command calls it again for the inputs that it finds later, before it writes anything.
func CheckOutputs(c *cobra.Command, inputs ...string) error {
	outputs, flagInputs := filesOf(c)
	inputs = slices.Concat(inputs, flagInputs)

	for i, output := range outputs {
		path := output.Value.String()
		for _, input := range inputs {
			if isSameFile(path, input) {
				return Usagef("%s %s would overwrite the input %s; use another file", flagName(output), path, input)
			}
		}
		for _, other := range outputs[:i] {
			if isSameDestination(path, other.Value.String()) {
				return Usagef("%s and %s both write to %s; use different files", flagName(other), flagName(output), path)
			}
		}
	}
	return nil
}

// filesOf returns the flags with which c writes a file, and the paths that its other flags name.
func filesOf(c *cobra.Command) (outputs []*pflag.Flag, inputs []string) {
	c.Flags().VisitAll(func(f *pflag.Flag) {
		_, isOutput := f.Annotations[outputKey]
		value := f.Value.String()
		inPlaceholder := func(word string) bool { return strings.Contains(f.Value.Type(), word) }

		switch {
		case value == "" || value == "-":
		case isOutput:
			outputs = append(outputs, f)
		case f.Changed && slices.ContainsFunc([]string{"FILE", "PATH", "PROGRAM"}, inPlaceholder):
			// A comma may separate paths, or be a part of one.
			inputs = append(inputs, value)
			inputs = append(inputs, strings.Split(value, ",")...)
		}
	})
	return outputs, inputs
}

// isSameFile reports whether a and b lead to the same existing file. Writing to a device or a pipe destroys
// nothing, so those do not count.
func isSameFile(a, b string) bool {
	info := sharedInfo(a, b)
	return info != nil && info.Mode().IsRegular()
}

// isSameDestination is like isSameFile, but the file need not exist yet.
func isSameDestination(a, b string) bool {
	if _, err := os.Stat(a); err == nil {
		return isSameFile(a, b)
	}

	// filepath.Dir would remove "link/..", which need not lead back to the same directory.
	dirA, nameA := filepath.Split(a)
	dirB, nameB := filepath.Split(b)
	return nameA == nameB && sharedInfo(dirA+".", dirB+".") != nil
}

// sharedInfo describes the file or directory to which both a and b lead. It returns nil if there is none.
func sharedInfo(a, b string) os.FileInfo {
	infoA, errA := os.Stat(a)
	infoB, errB := os.Stat(b)
	if errA != nil || errB != nil || !os.SameFile(infoA, infoB) {
		return nil
	}
	return infoA
}
