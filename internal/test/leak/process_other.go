//go:build !linux

package leak

func initPoller() {}

func addDescriptors(snapshot) {}

func addChildren(snapshot) {}
