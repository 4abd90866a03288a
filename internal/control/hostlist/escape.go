package hostlist

import (
	"crypto/sha256"
	"fmt"
	"regexp"
)

var specialCharacter = regexp.MustCompile(`[^\w.-]`)

// Escape returns name in a form that is valid as a host name and in a location. Slurm allows any name for a
// switch or block, and names the parents of a switch with a list. For "s[4-7]", Escape returns "s_5b4-7_5d".
func Escape(name string) string {
	const maxLength = 253 // as in DNS

	toHex := func(c string) string { return fmt.Sprintf("_%x", c) }
	escaped := specialCharacter.ReplaceAllStringFunc(name, toHex)
	if len(escaped) <= maxLength {
		return escaped
	}

	sum := sha256.Sum256([]byte(name))
	suffix := fmt.Sprintf("_%x", sum[:8])
	return escaped[:maxLength-len(suffix)] + suffix
}
