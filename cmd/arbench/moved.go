package main

import "github.com/ringo-ccl/ringo/cmd/internal/cli"

// replacements maps the former subcommands of arbench to the commands that do their work now.
var replacements = map[string]string{
	"exec":           "ringo run",
	"run":            "ringo run",
	"store":          "ringo store",
	"status":         "ringo status",
	"doctor":         "ringo doctor",
	"devices":        "ringo devices",
	"hint":           "ringo hint",
	"explain-choice": "arbench plan --explain",
}

// rejectMoved returns a usage error that names the replacement if args start with a former subcommand,
// or ask for help on one.
func rejectMoved(args []string) error {
	if len(args) > 0 && args[0] == "help" {
		args = args[1:]
	}
	if len(args) == 0 {
		return nil
	}

	replacement, moved := replacements[args[0]]
	if !moved {
		return nil
	}
	return cli.Usagef("%q is now %q, with the same flags", "arbench "+args[0], replacement)
}
