//go:build !linux

package verbs

// allowedCPUs says which processors this process may use: any.
func allowedCPUs() func(cpu int) bool { return func(int) bool { return true } }
