//go:build !unix

package auth

import "io/fs"

// OwnerOf returns -1, like os.Geteuid, because this platform has no user IDs.
func OwnerOf(fs.FileInfo) int { return unknownUser }
