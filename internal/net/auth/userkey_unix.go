//go:build unix

package auth

import (
	"io/fs"
	"syscall"
)

// OwnerOf returns the ID of the user who owns a file.
func OwnerOf(info fs.FileInfo) int { return int(info.Sys().(*syscall.Stat_t).Uid) }
