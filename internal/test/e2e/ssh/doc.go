// Package ssh tests "ringo run --hosts" with OpenSSH on emulated hosts. The user, the keys and the home
// directories exist only in the mount namespaces of those hosts.
package ssh
