//go:build ignore

// Download installs GoMLX's own CPU plug-in in ~/.local/lib/go-xla, where install.sh finds it. It
// takes the release that this module's go-xla was tested with, from GitHub.
//
//	go run internal/testplugin/download.go
package main

import (
	"log"

	"github.com/gomlx/go-xla/compute/xla"
)

func main() {
	if err := xla.AutoInstall(); err != nil {
		log.Fatal(err)
	}
}
