package launcher

import (
	"errors"
	"fmt"
	"net"
	"net/url"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/ringo-ccl/ringo/internal/net/netif"
)

// Address is a parsed store URL. Exactly one of HostPort, Dir and URL is set.
type Address struct {
	HostPort   string
	Standalone bool // ringo://, which no rank serves
	Dir        string
	URL        *url.URL // any other scheme; Host may be a comma-separated list
}

var errAddressForm = errors.New("want tcp://HOST:PORT or file:///DIR, or ringo://HOST:PORT or etcd://HOST:PORT for an external store")

// ParseAddress parses "tcp://host:port", "ringo://host:port", "file:///dir" or the URL of an
// external store.
func ParseAddress(text string) (Address, error) {
	u, err := url.Parse(text)
	if err != nil {
		if !strings.Contains(text, "://") { // as in 10.0.0.1:29000
			return Address{}, errAddressForm
		}
		hasCredentials := text != Redact(text)
		if hasCredentials { // err may quote a part of the password
			return Address{}, errors.New("invalid store address: check the ports and percent-encode the password")
		}
		return Address{}, fmt.Errorf("invalid store address: %w", errors.Unwrap(err))
	}

	switch {
	case u.Scheme == "tcp" || u.Scheme == "ringo":
		return parseHostPort(u)
	case u.Scheme == "file":
		return parseDir(u)
	case u.Scheme != "" && u.Host != "":
		return Address{URL: u}, nil
	}
	return Address{}, errAddressForm
}

// parseHostPort converts a tcp:// or ringo:// URL.
func parseHostPort(u *url.URL) (Address, error) {
	port, err := strconv.ParseUint(u.Port(), 10, 16)
	validPort := err == nil && port != 0
	hasOtherParts := u.Path != "" || u.RawQuery != "" || u.User != nil
	if !validPort || u.Hostname() == "" || hasOtherParts {
		return Address{}, fmt.Errorf("want %s://HOST:PORT, with a port from 1 to 65535", u.Scheme)
	}
	return Address{
		HostPort:   net.JoinHostPort(u.Hostname(), u.Port()),
		Standalone: u.Scheme == "ringo",
	}, nil
}

// parseDir converts a file:// URL.
func parseDir(u *url.URL) (Address, error) {
	dir := localPath(u)
	if u.Host != "" || !filepath.IsAbs(dir) || u.RawQuery != "" {
		return Address{}, errors.New("want file:///DIR, with three slashes")
	}
	return Address{Dir: filepath.Clean(dir)}, nil
}

// Redact removes the credentials from a store address, which need not be valid.
func Redact(address string) string {
	scheme, rest, _ := strings.Cut(address, "://")
	at := strings.LastIndexByte(rest, '@')
	if at < 0 || scheme == "file" { // a directory's name may contain "@"
		return address
	}
	return scheme + "://" + rest[at+1:]
}

// AdvertisedHost returns the host in RINGO_ADVERTISE, or "" if that is not set. It omits a port, which is that of a
// rank and says nothing about the port of a store.
func AdvertisedHost(getenv func(string) string) string {
	addr := getenv("RINGO_ADVERTISE")
	if host, _, err := net.SplitHostPort(addr); err == nil {
		return host
	}
	return strings.Trim(addr, "[]")
}

// A store port that is derived from a job's ID lies between 28000 and 28999.
const (
	firstDerivedPort = 28000
	numDerivedPorts  = 1000
)

// tcpAddress returns the URL of a TCP store.
func tcpAddress(host string, port int) string {
	u := url.URL{Scheme: "tcp", Host: net.JoinHostPort(host, strconv.Itoa(port))}
	return u.String()
}

// onLoopback replaces the host of a valid tcp:// address with the loopback address. It returns other
// addresses unchanged.
func onLoopback(address string) string {
	u, _ := url.Parse(address)
	if u.Scheme == "tcp" {
		u.Host = net.JoinHostPort(netif.Loopback, u.Port())
	}
	return u.String()
}

// fileAddress returns the URL of a rendezvous directory.
func fileAddress(dir string) string {
	path := filepath.ToSlash(dir)
	if filepath.VolumeName(dir) != "" {
		path = "/" + path
	}
	u := url.URL{Scheme: "file", Path: path}
	return u.String()
}

// localPath returns the path of a file URL. On Windows, file:///C:/dir stands for C:/dir (RFC 8089).
func localPath(u *url.URL) string {
	path := strings.TrimPrefix(u.Path, "/")
	if filepath.VolumeName(path) != "" {
		return path
	}
	return u.Path
}
