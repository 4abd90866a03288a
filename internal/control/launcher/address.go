package launcher

import (
	"errors"
	"fmt"
	"net"
	"net/url"
	"path/filepath"
	"strconv"
	"strings"
)

// Address is a parsed store URL. Exactly one of HostPort, Dir and URL is set.
type Address struct {
	HostPort   string
	Standalone bool // ringo://, which no rank serves
	Dir        string
	URL        *url.URL // any other scheme; Host may be a comma-separated list
}

// ParseAddress parses "tcp://host:port", "ringo://host:port", "file:///dir" or the URL of an
// external store.
func ParseAddress(text string) (Address, error) {
	u, err := url.Parse(text)
	if err != nil && text != Redact(text) { // err may quote a part of the password
		return Address{}, errors.New("invalid store address: check the ports and percent-encode the password")
	}
	if err != nil {
		return Address{}, fmt.Errorf("invalid store address: %w", errors.Unwrap(err))
	}
	switch u.Scheme {
	case "tcp", "ringo":
		port, err := strconv.ParseUint(u.Port(), 10, 16)
		if err != nil || port == 0 || u.Hostname() == "" || u.Path != "" || u.RawQuery != "" || u.User != nil {
			return Address{}, fmt.Errorf("want %s://HOST:PORT, with a port from 1 to 65535", u.Scheme)
		}
		return Address{HostPort: net.JoinHostPort(u.Hostname(), u.Port()), Standalone: u.Scheme == "ringo"}, nil
	case "file":
		dir := localPath(u)
		if u.Host != "" || !filepath.IsAbs(dir) || u.RawQuery != "" {
			return Address{}, errors.New("want file:///DIR, with three slashes")
		}
		return Address{Dir: filepath.Clean(dir)}, nil
	}
	if u.Scheme != "" && u.Host != "" {
		return Address{URL: u}, nil
	}
	return Address{}, errors.New("want tcp://HOST:PORT or file:///DIR, or ringo://HOST:PORT or etcd://HOST:PORT for an external store")
}

// Redact removes the credentials from a store address, which need not be valid.
func Redact(address string) string {
	scheme, rest, _ := strings.Cut(address, "://")
	if i := strings.LastIndexByte(rest, '@'); i >= 0 && scheme != "file" {
		return scheme + "://" + rest[i+1:]
	}
	return address
}

// tcpAddress returns the URL of a TCP store.
func tcpAddress(host string, port int) string {
	return (&url.URL{Scheme: "tcp", Host: net.JoinHostPort(host, strconv.Itoa(port))}).String()
}

// fileAddress returns the URL of a rendezvous directory.
func fileAddress(dir string) string {
	path := filepath.ToSlash(dir)
	if filepath.VolumeName(dir) != "" {
		path = "/" + path
	}
	return (&url.URL{Scheme: "file", Path: path}).String()
}

// localPath returns the path of a file URL. On Windows, file:///C:/dir stands for C:/dir (RFC 8089).
func localPath(u *url.URL) string {
	if path := strings.TrimPrefix(u.Path, "/"); filepath.VolumeName(path) != "" {
		return path
	}
	return u.Path
}
