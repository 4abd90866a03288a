package main

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// formerSubcommands maps each name that arbench no longer accepts to the command that it must suggest.
var formerSubcommands = map[string]string{
	"exec":           "ringo run",
	"run":            "ringo run",
	"store":          "ringo store",
	"status":         "ringo status",
	"doctor":         "ringo doctor",
	"devices":        "ringo devices",
	"hint":           "ringo hint",
	"explain-choice": "arbench plan --explain",
}

func TestFormerSubcommandsNameTheirReplacements(t *testing.T) {
	testenv.Long(t)
	cases := map[string]string{}
	for name, replacement := range formerSubcommands {
		for _, format := range []string{"%s", "%s -h", "%s -np 2 --frob -- ./train", "help %s", "-np 2 %s"} {
			cases[fmt.Sprintf(format, name)] = fmt.Sprintf("is now %q", replacement)
		}
	}
	binary.CheckUsageErrors(t, cases)
}

func TestFormerSubcommandsAreNotListed(t *testing.T) {
	help := arbench(t, "-h").Stdout
	completions := arbench(t, "__complete", "").Stdout
	assert.Contains(t, help, "\n  plan ")
	assert.Contains(t, completions, "\nplan\t")

	for name := range formerSubcommands {
		assert.NotContains(t, help, "\n  "+name+" ")
		assert.NotRegexp(t, `(?m)^`+name+`\b`, completions)
	}
}
