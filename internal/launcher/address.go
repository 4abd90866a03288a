package launcher

import (
	"errors"
	"fmt"
	"net"
	"net/url"
	"path/filepath"
	"strconv"
)

// Address is a parsed store URL. Exactly one field is set.
type Address struct {
	HostPort string
	Dir      string
}

// ParseAddress parses "tcp://host:port" or "file:///dir".
func ParseAddress(text string) (Address, error) {
	u, err := url.Parse(text)
	if err != nil {
		return Address{}, fmt.Errorf("invalid store address: %w", errors.Unwrap(err))
	}
	switch u.Scheme {
	case "tcp":
		port, err := strconv.ParseUint(u.Port(), 10, 16)
		if err != nil || port == 0 || u.Hostname() == "" || u.Path != "" || u.RawQuery != "" || u.User != nil {
			return Address{}, errors.New("want tcp://HOST:PORT, with a port from 1 to 65535")
		}
		return Address{HostPort: net.JoinHostPort(u.Hostname(), u.Port())}, nil
	case "file":
		if u.Host != "" || !filepath.IsAbs(u.Path) || u.RawQuery != "" {
			return Address{}, errors.New("want file:///DIR, with three slashes")
		}
		return Address{Dir: filepath.Clean(u.Path)}, nil
	}
	return Address{}, errors.New("want tcp://HOST:PORT or file:///DIR")
}

// tcpAddress returns the URL of a TCP store.
func tcpAddress(host string, port int) string {
	return (&url.URL{Scheme: "tcp", Host: net.JoinHostPort(host, strconv.Itoa(port))}).String()
}

// fileAddress returns the URL of a rendezvous directory.
func fileAddress(dir string) string {
	return (&url.URL{Scheme: "file", Path: dir}).String()
}
