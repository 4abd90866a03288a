//go:build !unix

package rdzv

import (
	"errors"
	"io/fs"
	"os"
)

func ownerOf(fs.FileInfo) int { return unknownOwner }

func tryLock(*os.File) error { return errors.ErrUnsupported }
