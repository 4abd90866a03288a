//go:build !linux

package verbs

// allowedCPUs returns a function that allows every CPU.
func allowedCPUs() func(cpu int) bool {
	return func(int) bool { return true }
}
