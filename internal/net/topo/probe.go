//go:build linux && cgo

package topo

import (
	"errors"

	"github.com/ringo-ccl/ringo/internal/net/ibv"
)

// probePort checks that this process can open p, and reads the attributes that sysfs lacks.
func probePort(p *Port) error {
	if err := ibv.Load(); err != nil {
		return err
	}
	device, err := ibv.Open(p.Device)
	if err != nil {
		return err
	}

	attr, queryErr := device.QueryPort(p.Number)
	if queryErr == nil {
		p.MTU = attr.MTUBytes()
		p.MaxMessage = attr.MaxMessage
		queryErr = p.checkMessageSize()
	}

	closeErr := device.Close()
	return errors.Join(queryErr, closeErr)
}
