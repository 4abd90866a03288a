// Package racks measures what following placement hints is worth: on hosts made of network namespaces in two racks, with links
// of known rates. Its tests need root, and run by make test-field; make placement writes the figures of docs/PLACEMENT.md.
package racks
